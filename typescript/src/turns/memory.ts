// Derives the model's history from a session's items, and decides what the model remembers of a new turn. It does no I/O.

import type { Part } from "../chat/parts.ts";
import { isRecord } from "../json.ts";
import { readable } from "./attachments.ts";
import { contentOfUrl } from "./files.ts";
import {
  type ChatMessage,
  isMessage,
  isRefusedReply,
  isTurnRecord,
  type Memory,
  type Reduction,
  type Style,
  type TurnRecord,
  wasRefused,
} from "./records.ts";

/** The memory of a turn that was refused before it had made a call. */
export const FORGOTTEN: Memory = { format: "none" };
const NO_FILE = "(An attached file is not available.)";
const REFUSED = "(The provider has refused this text, so it is left out.)";
const DECLINED = "The call was not approved, so it did not happen.";
export const MAY_HAVE_HAPPENED = "The call was interrupted or has failed, but it may have happened. Check before you repeat it.";
/** The type of a remembered part that has a response's reasoning as the provider sent it. The page never gets that part. */
export const REASONING = "data-reasoning";
export const REPLY_ENDS = "(The reply ends here.)";

/** The result of `newPart`, as a framework's items. */
export type NewPart = [items: unknown[], restarts: boolean];

/** A text, a call or a result of a response, or an item that the model has not produced and that is sent as it is. */
export type Piece =
  { text: string } | { id: string; tool: string; input: unknown } | { id: string; result: string } | { kept: unknown };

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
  /** Adds the value that the adapter has passed to `Draft.keepReasoning` to the result of `ofResponse`. */
  withReasoning(items: unknown[], reasoning: unknown): unknown[];
  piecesOf(item: unknown): Piece[];
  /** Returns the item without Anthropic's thinking blocks, or nothing if it has nothing else. */
  withoutSignedThinking(item: unknown): unknown;
}

/** A part of the history: a message that has yet to be converted, or one of the framework's items. */
export type Remembered = ({ message: ChatMessage } | { item: unknown }) & {
  /** A number that the parts of one turn share. */
  turn: number;
  isSummary?: boolean;
  style?: Style;
};

/** Returns a memory that every adapter can read. */
export function asMessages(messages: ChatMessage[]): Memory {
  return { format: "ui", items: messages };
}

export function beginsTurn(item: unknown, format: Format): boolean {
  return isTurnRecord(item) || format.isPrompt(item) || (isMessage(item) && item.role === "user");
}

export function rememberedOf(items: unknown[], format: Format): Remembered[] {
  let history: Remembered[] = [];
  let turn = 0;
  let latestStyle: Style | undefined;
  for (const item of items) {
    if (beginsTurn(item, format)) turn++;
    if (isTurnRecord(item)) {
      latestStyle = item.reduced?.style ?? latestStyle;
      history = withReduction(history, item.reduced ?? {});
      addRecord(history, item, turn, format);
    } else if (format.isItem(item)) history.push({ item, turn });
    else if (isMessage(item)) history.push({ message: item, turn });
  }
  // Whatever has made the provider's own fields invalid, such as a system prompt with the time, would do so in every turn.
  return latestStyle === "plain" ? history.map((entry) => ({ style: "plain", ...entry })) : history;
}

/** Returns this many of the newest turns. If the first turn has a summary, it is left out last. */
export function newestTurns<T>(turns: T[], count: number, hasSummary: boolean): T[] {
  const summary = hasSummary && count > 0 ? turns.slice(0, 1) : [];
  const others = turns.slice(summary.length);
  return [...summary, ...others.slice(Math.max(0, turns.length - count))];
}

/** Applies the reduction with which a later turn has succeeded. */
function withReduction(history: Remembered[], { turns: count, style }: Reduction): Remembered[] {
  const styled = style === "text" ? history.map((entry) => ({ ...entry, style })) : history;
  if (count === undefined) return styled;
  const turns = [...new Set(history.map(({ turn }) => turn))];
  const kept = new Set(newestTurns(turns, count, history[0]?.isSummary === true));
  return styled.filter(({ turn }) => kept.has(turn));
}

function addRecord(history: Remembered[], record: TurnRecord, turn: number, format: Format): void {
  const { messages, memory } = record;
  if (memory?.format === FORGOTTEN.format) {
    // An unanswered prompt before the refused one may have caused the refusal.
    history.length -= unansweredPrompts(history).length;
    if (wasRefused(record)) {
      history.forEach(dropFiles);
      blankRefusedTurns(history);
    }
  } else if (memory?.format === format.name) {
    if (memory.restarts) history.length = 0;
    for (const item of memory.items ?? []) history.push({ item, turn, isSummary: memory.restarts });
  } else {
    const remembered = memory?.format === "ui" ? (memory.items as ChatMessage[]) : messages;
    for (const message of remembered) if (message.parts.length > 0) history.push({ message, turn });
  }
}

/** Drops the files of a message that this framework has not stored, such as an imported one. It may be unable to send them. */
function dropFiles(entry: Remembered): void {
  if (!("message" in entry)) return;
  const parts = entry.message.parts.map((part) => (part.type === "file" ? { type: "text", text: NO_FILE } : part));
  entry.message = { ...entry.message, parts };
}

/** Keeps only the calls of the turns that were refused in mid-reply, because their texts can cause further refusals. */
function blankRefusedTurns(history: Remembered[]): void {
  const refused = new Set(history.filter((entry) => "message" in entry && isRefusedReply(entry.message)).map(({ turn }) => turn));
  for (const entry of history) {
    if (!("message" in entry) || !refused.has(entry.turn)) continue;
    const calls = entry.message.parts.filter((part) => "toolCallId" in part).map((part) => ({ ...part, output: REFUSED }));
    entry.message = { ...entry.message, parts: [...calls, { type: "text", text: REFUSED }] };
  }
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
  const responses: Part[][] = [[]];
  for (const part of parts) {
    const followsCall = responses.at(-1)?.at(-1)?.toolCallId !== undefined;
    if (followsCall && !("toolCallId" in part)) responses.push([]);
    responses.at(-1)?.push(part);
  }
  return responses.flatMap((response) => itemsOfResponse(response, format));
}

function itemsOfResponse(parts: Part[], format: Format): unknown[] {
  const texts = parts.filter(({ type }) => type === "text").map(({ text }) => String(text));
  const calls = parts.filter((part) => "toolCallId" in part).map(callOf);
  const items = texts.length + calls.length > 0 ? format.ofResponse(texts, calls) : [];
  const reasoning = parts.findLast(({ type, id }) => type === REASONING && id === format.name);
  return calls.length > 0 && reasoning !== undefined ? format.withReasoning(items, reasoning.data) : items;
}

/** Ends a reply with a text, because Mistral refuses a prompt that directly follows a tool's result. */
export function closed(parts: Part[]): Part[] {
  const last = parts.findLast((part) => "toolCallId" in part || (part.type === "text" && String(part.text).trim()));
  return last !== undefined && "toolCallId" in last ? [...parts, { type: "text", text: REPLY_ENDS }] : parts;
}

/** Returns what the model remembers of a refused reply. Providers keep refusing a history that has the refused text. */
export function upToLastCall(parts: Part[]): Part[] {
  return parts.slice(0, parts.findLastIndex((part) => "toolCallId" in part) + 1);
}

function contentOf(part: Part): Content {
  if (part.type === "text") return String(part.text);
  const data = part.data instanceof Uint8Array ? part.data : contentOfUrl(part.url);
  if (data === undefined) return NO_FILE;
  const filename = typeof part.filename === "string" ? part.filename : undefined;
  return { ...readable({ data, mediaType: String(part.mediaType || "application/octet-stream") }), filename };
}

export function callOf(part: Part): PastCall {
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
