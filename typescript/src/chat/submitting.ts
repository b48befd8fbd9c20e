// Checks a request from `useChat`, and submits its newest message as a turn. Nothing else in the request is trusted.

import { sha256Of } from "../blobs.ts";
import type { Client, SubmitOptions } from "../client.ts";
import { ProblemError } from "../errors.ts";
import { isRecord } from "../json.ts";
import { charsetOf, inUtf8 } from "../turns/attachments.ts";
import { contentOfUrl, storeFiles } from "../turns/files.ts";
import { type ChatMessage, isMessage } from "../turns/records.ts";
import type { Part } from "./parts.ts";

const PARTS_MAX = 100;
const NAME_CHARACTERS_MAX = 255;
const MEDIA_TYPE = /^[\w.+-]{1,127}\/[\w.+-]{1,127}/;

type UserPart = { type: "text"; text: string } | { type: "file"; mediaType: string; data: Uint8Array; filename?: string };

/** The options of a submit, in which `when_busy` defaults to `reject`, and `resume_over_budget` to true. */
export interface SubmitChatOptions extends Omit<SubmitOptions, "idempotency_key"> {
  /** The session's name. Start it with the id of the user who is signed in. */
  session: string;
  /** Further fields for the task's data, such as the user's id. */
  data?: Record<string, unknown>;
  /** The limit on the message's text. The default is 256 KiB. */
  textBytesMax?: number;
  /** The limit on the total size of the message's files. The default is 20 MiB. */
  fileBytesMax?: number;
}

/**
 * Submits the newest message of a request from `useChat` as a turn, and returns the turn's id. `body` is the request's parsed
 * JSON. A repeated request returns the same turn, unless it edits a message or regenerates a reply.
 *
 * Throws `ProblemError` with the status 422 unless the body ends with a user's message that consists of text and inline files, with
 * 413 if that message is too large, and with 409 if another turn of the session has not finished.
 */
export async function submitChat(
  client: Client,
  taskType: string,
  body: unknown,
  { data, textBytesMax = 256 << 10, fileBytesMax = 20 << 20, ...options }: SubmitChatOptions,
): Promise<string> {
  if (!isRecord(body)) throw invalid(`the body must be the JSON object that useChat sends, got ${shown(body)}`);
  const given = newestMessage(body);
  const id = checkedId(given.id, "the message's id");
  const replaces = replacedId(body, id);
  const parts = await storeFiles(client, checkedParts(given.parts, textBytesMax, fileBytesMax));
  const digest = await sha256Of(new TextEncoder().encode(`${options.session}\n${id}`));
  const idempotency_key = replaces ? undefined : `chat-${digest.slice(0, 32)}`;
  const taskData = { ...data, message: { id, role: "user", parts }, replaces };
  return (await client.submit(taskType, taskData, { when_busy: "reject", resume_over_budget: true, ...options, idempotency_key }))
    .id;
}

function newestMessage({ messages, message }: Record<string, unknown>): ChatMessage {
  const newest: unknown = Array.isArray(messages) && messages.length > 0 ? messages.at(-1) : message;
  if (!isMessage(newest)) throw invalid("the body must have messages, each with an id, a role and parts, as useChat sends them");
  if (newest.role !== "user")
    throw invalid("the last message must be the user's. Send an approval to the route that answers questions");
  return newest;
}

function checkedId(value: unknown, title: string): string {
  if (typeof value === "string" && value !== "" && value.length <= NAME_CHARACTERS_MAX) return value.toWellFormed();
  throw invalid(`${title} must be a string of 1 to ${NAME_CHARACTERS_MAX} characters, got ${shown(value)}`);
}

function replacedId(body: Record<string, unknown>, id: string): string | null {
  const trigger = body.trigger ?? "submit-message";
  if (trigger === "regenerate-message") return id;
  if (trigger !== "submit-message") throw invalid(`trigger must be submit-message or regenerate-message, got ${shown(trigger)}`);
  return (body.messageId ?? null) === null ? null : checkedId(body.messageId, "messageId");
}

function checkedParts(given: Part[], textBytesMax: number, fileBytesMax: number): UserPart[] {
  checkSize(given.length, PARTS_MAX, "parts");
  const parts = given.map(checkedPart);
  const bytes = { text: 0, file: 0 };
  for (const part of parts) bytes[part.type] += (part.type === "text" ? new TextEncoder().encode(part.text) : part.data).length;
  checkSize(bytes.text, textBytesMax, "bytes of text");
  checkSize(bytes.file, fileBytesMax, "bytes of files");
  const filled = parts.filter((part) => part.type === "file" || part.text.trim() !== "");
  if (filled.length === 0) throw invalid("the message is empty. Send text or a file");
  return filled;
}

function checkSize(size: number, limit: number, unit: string): void {
  if (size <= limit) return;
  throw problem(413, "payload_too_large", `the message has ${size} ${unit}, but the limit is ${limit}. Send a smaller message`);
}

function checkedPart(part: Part): UserPart {
  // A page produces half of a surrogate pair when it cuts a text in the middle of an emoji.
  if (part.type === "text" && typeof part.text === "string") return { type: "text", text: part.text.toWellFormed() };
  if (part.type !== "file")
    throw invalid(`each part of a user's message must have text or a file, but a part ${shown(part.type)} has neither`);
  const data = contentOfUrl(part.url);
  if (!data?.length) throw invalid("a file must have a valid data: URL, and must not be empty. Links are not fetched");
  const mediaType = mediaTypeOf(part);
  try {
    inUtf8({ data, mediaType });
  } catch (error) {
    throw invalid((error as Error).message);
  }
  const filename = typeof part.filename === "string" ? part.filename.slice(0, NAME_CHARACTERS_MAX).toWellFormed() : undefined;
  return { type: "file", mediaType, data, filename };
}

/** Returns a file's type without parameters other than its charset, which its `data:` URL can declare too. */
function mediaTypeOf(part: Part): string {
  const given = typeof part.mediaType === "string" ? part.mediaType : "";
  const bare = MEDIA_TYPE.exec(given)?.[0];
  // A browser sends an empty type for a file whose extension it does not know.
  if (bare === undefined) return "application/octet-stream";
  const url = String(part.url);
  const charset = charsetOf(given) ?? charsetOf(url.slice(0, url.indexOf(",")));
  return charset === undefined ? bare : `${bare};charset=${charset}`;
}

function shown(value: unknown): string {
  return String(JSON.stringify(value)).slice(0, 50);
}

function invalid(detail: string): ProblemError {
  return problem(422, "invalid", detail);
}

function problem(status: number, code: string, detail: string): ProblemError {
  return new ProblemError("submitChat()", { type: "about:blank", title: code, status, code, detail });
}
