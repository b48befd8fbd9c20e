// Derives the model's history from a session's items, and decides what the model remembers of a new turn. It does no I/O.

import type { Part } from "../chat/parts.ts";
import { isRecord } from "../json.ts";
import { contentOfUrl } from "./files.ts";
import { type ChatMessage, isMessage, isTurnRecord, type Memory, type TurnRecord } from "./records.ts";

/** The memory of a turn whose first request was refused. */
export const FORGOTTEN: Memory = { format: "none" };
const NO_FILE = "(An attached file is not available.)";
const DECLINED = "The call was not approved, so it did not happen.";
export const MAY_HAVE_HAPPENED = "The call was interrupted or has failed, but it may have happened. Check before you repeat it.";

export type Content = string | { data: Uint8Array; mediaType: string; filename?: string };

export interface PastCall {
  id: string;
  tool: string;
  input: unknown;
  result: string;
}

/** A framework's format of messages. Its items are JSON values that may contain bytes. */
export interface Format {
  name: string;
  isItem(item: unknown): boolean;
  isPrompt(item: unknown): boolean;
  ofPrompt(content: Content[]): unknown[];
  ofResponse(texts: string[], calls: PastCall[]): unknown[];
}

/** A part of the history: a message that has yet to be converted, or one of the framework's items. */
export type Remembered = { message: ChatMessage } | { item: unknown };

/** Returns a memory that every adapter can read. */
export function asMessages(messages: ChatMessage[]): Memory {
  return { format: "ui", items: messages };
}

export function beginsTurn(item: unknown, format: Format): boolean {
  return isTurnRecord(item) || format.isPrompt(item) || (isMessage(item) && item.role === "user");
}

export function rememberedOf(items: unknown[], format: Format): Remembered[] {
  const history: Remembered[] = [];
  for (const item of items) {
    if (isTurnRecord(item)) addRecord(history, item, format);
    else if (format.isItem(item)) history.push({ item });
    else if (isMessage(item)) history.push({ message: item });
  }
  return history;
}

function addRecord(history: Remembered[], { messages, memory }: TurnRecord, format: Format): void {
  if (memory?.format === FORGOTTEN.format) {
    // An unanswered prompt before the refused one may have caused the refusal.
    history.length -= unansweredPrompts(history).length;
    if (messages.some(({ metadata }) => metadata?.ended === "refused")) history.forEach(dropFiles);
  } else if (memory?.format === format.name) {
    if (memory.restarts) history.length = 0;
    for (const item of memory.items ?? []) history.push({ item });
  } else {
    const remembered = memory?.format === "ui" ? (memory.items as ChatMessage[]) : messages;
    for (const message of remembered) if (message.parts.length > 0) history.push({ message });
  }
}

/** Drops the files of a message that this framework has not stored, such as an imported one. It may be unable to send them. */
function dropFiles(entry: Remembered): void {
  if (!("message" in entry)) return;
  const parts = entry.message.parts.map((part) => (part.type === "file" ? { type: "text", text: NO_FILE } : part));
  entry.message = { ...entry.message, parts };
}

function unansweredPrompts(history: Remembered[]): ChatMessage[] {
  const prompts: ChatMessage[] = [];
  for (const entry of history.toReversed()) {
    if (!("message" in entry) || entry.message.role !== "user") break;
    prompts.push(entry.message);
  }
  return prompts;
}

/** Converts a message, whose files have been loaded, to the framework's items. */
export function converted(message: ChatMessage, format: Format): unknown[] {
  // Some providers refuse a text that has only white space.
  const parts = message.parts.filter((part) => part.type !== "text" || String(part.text ?? "").trim());
  if (message.role === "user") {
    const content = parts.filter(({ type }) => type === "text" || type === "file").map(contentOf);
    return content.length > 0 ? format.ofPrompt(content) : [];
  }
  if (message.role !== "assistant") return [];
  let response = { texts: [] as string[], calls: [] as PastCall[] };
  const responses = [response];
  for (const part of parts) {
    const isCall = "toolCallId" in part;
    if (!isCall && response.calls.length > 0) {
      response = { texts: [], calls: [] };
      responses.push(response);
    }
    if (isCall) response.calls.push(callOf(part));
    else if (part.type === "text") response.texts.push(String(part.text));
  }
  return responses.flatMap(({ texts, calls }) => (texts.length + calls.length > 0 ? format.ofResponse(texts, calls) : []));
}

function contentOf(part: Part): Content {
  if (part.type === "text") return String(part.text);
  const data = part.data instanceof Uint8Array ? part.data : contentOfUrl(part.url);
  if (data === undefined) return NO_FILE;
  const filename = typeof part.filename === "string" ? part.filename : undefined;
  return { data, mediaType: String(part.mediaType || "application/octet-stream"), filename };
}

function callOf(part: Part): PastCall {
  const tool = String(part.toolName ?? part.type.replace(/^tool-/, ""));
  return { id: String(part.toolCallId), tool, input: isRecord(part.input) ? part.input : {}, result: resultOf(part) };
}

function resultOf({ state, errorText, output }: Part): string {
  if (state === "output-denied") return DECLINED;
  if (state !== "output-available") return String(errorText || MAY_HAVE_HAPPENED);
  return textOfOutput(output);
}

export function textOfOutput(output: unknown): string {
  if (output === undefined || output === null) return "The call has completed.";
  return typeof output === "string" ? output : jsonOf(output);
}

export function jsonOf(value: unknown): string {
  return JSON.stringify(value, (_key, item) => (typeof item === "bigint" ? String(item) : item)) ?? "null";
}

/** Returns the messages to remember, and whether they replace all earlier ones because a processor has rewritten those. */
export function newPart<T>(givenCount: number, final: T[], isGiven: (message: T) => boolean): [T[], boolean] {
  const keptCount = final.filter(isGiven).length;
  const hasLostAll = givenCount > 0 && keptCount === 0;
  if (hasLostAll || !final.slice(0, keptCount).every(isGiven)) return [final, true];
  return [final.slice(keptCount), false];
}
