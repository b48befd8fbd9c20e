// The message that the customer is writing.

import { type FileUIPart, generateId } from "ai";
import { type Message, textOf } from "../protocol.ts";

export interface Draft {
  /** A draft that is sent again unchanged keeps its id, so it cannot be stored twice. */
  id: string;
  text: string;
  file?: FileUIPart;
  /** The id of the message that is being edited. */
  replaces?: string;
}

export function newDraft(fields: Partial<Draft> = {}): Draft {
  return { text: "", ...fields, id: fields.replaces ?? generateId() };
}

export function editOf(message: Message): Draft {
  return newDraft({ text: textOf(message), file: message.parts.find((part) => part.type === "file"), replaces: message.id });
}

export function isEmpty(draft: Draft): boolean {
  return !draft.text.trim() && !draft.file;
}

export function partsOf({ text, file }: Draft): Message["parts"] {
  const parts: Message["parts"] = file ? [file] : [];
  if (text.trim()) parts.push({ type: "text", text: text.trim() });
  return parts;
}

export function isAmong(draft: Draft, messages: Message[]): boolean {
  const stored = messages.find(({ id }) => id === draft.id);
  if (!stored || !draft.replaces) return Boolean(stored);
  const { text, file } = editOf(stored);
  return text === draft.text.trim() && file?.url === draft.file?.url;
}

/** Returns an unsent draft together with anything that was typed since. */
export function restored(unsent: Draft, typed: Draft): Draft {
  if (isEmpty(typed)) return unsent;
  return newDraft({ ...unsent, text: `${unsent.text}\n${typed.text}`, file: unsent.file ?? typed.file });
}
