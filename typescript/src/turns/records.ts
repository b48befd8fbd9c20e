// Defines a turn's data and its record, and finds records in a session. Both agents and web servers use it.
// This folder and pysrc/taskquorum/integrations/chat have the same rules (docs/reference/chat.md).

import type { Part } from "../chat/parts.ts";
import type { Task } from "../client.ts";
import { isRecord } from "../json.ts";
import { firstNumberOf, type SessionItems } from "../sessions.ts";
import type * as wire from "../wire.ts";

/** The number of newest items among which the record of the latest turn is looked for. */
export const ITEMS_MIN = 20;
/** The number of items that a search through a session reads at a time. */
export const PAGE_ITEMS = 50;

/** The reason why a reply has ended early. */
export type Ended = "stopped" | "failed" | "refused" | "budget_exhausted";

/** A message in the form of the AI SDK's `UIMessage`. */
export interface ChatMessage {
  id: string;
  role: string;
  parts: Part[];
  /** `ended` is `stopped`, `failed`, `refused` or `budget_exhausted` if the reply has ended early. */
  metadata?: { ended?: Ended };
}

/** The data of a turn that `submitChat` has submitted. */
export interface ChatData {
  /** The user's message. */
  message: ChatMessage;
  /** The id of the earlier prompt that the turn replaces, for an edit or a regenerated reply. */
  replaces?: string | null;
}

export interface Memory {
  format: string;
  items?: unknown[];
  restarts?: true;
}

/** How responses are rebuilt: from their texts and calls, or from their texts with a note for each call. */
export type Style = "plain" | "text";

/** What was left out of a history so that the provider accepts it. */
export interface Reduction {
  style?: Style;
  /** The number of earlier turns that remain. */
  turns?: number;
}

export interface TurnRecord {
  chat: 1;
  turn?: string;
  messages: ChatMessage[];
  memory?: Memory;
  reduced?: Reduction;
}

export type RecentTurns = Pick<wire.SessionShown, "recent_turns" | "late_items">;

export type ReadItems = (last: number, before?: number) => Promise<SessionItems>;

export function isMessage(value: unknown): value is ChatMessage {
  if (!isRecord(value) || !("role" in value) || !Array.isArray(value.parts)) return false;
  return value.parts.every((part) => isRecord(part) && typeof part.type === "string");
}

export function isTurnRecord(item: unknown): item is TurnRecord {
  return isRecord(item) && item.chat === 1 && Array.isArray(item.messages) && item.messages.every(isMessage);
}

export function isChatData(data: unknown): data is ChatData {
  return isRecord(data) && isMessage(data.message) && data.message.role === "user";
}

export function isChatTask(task: Task): task is Task<unknown, ChatData> {
  return isChatData(task.task_data);
}

export function wasRefused({ messages }: TurnRecord): boolean {
  return messages.some(isRefusedReply);
}

export function isRefusedReply({ metadata }: ChatMessage): boolean {
  return metadata?.ended === "refused";
}

export function newRecord(turn: string, messages: ChatMessage[], memory?: Memory, reduced?: Reduction): TurnRecord {
  return { chat: 1, turn, messages, ...(memory && { memory }), ...(reduced && { reduced }) };
}

export function newReply(id: string, parts: Part[], ended?: Ended): ChatMessage {
  return { id, role: "assistant", parts, ...(ended && { metadata: { ended } }) };
}

/** Returns those of a session's `recent_turns` that follow the newest record. */
export function unrecordedTurns(recentTurns: string[], items: unknown[]): string[] {
  const recorded = new Set(items.filter(isTurnRecord).map(({ turn }) => turn));
  return recentTurns.slice(recentTurns.findLastIndex((id) => recorded.has(id)) + 1);
}

/**
 * Reads the items below the number `end` that clients have appended after the submit of turns without a record. Returns the number
 * of the first such item, or `end` if there is none, and the items by the turn that they follow.
 */
export async function lateItems(
  session: RecentTurns,
  turnIds: string[],
  read: ReadItems,
  end: number,
): Promise<[number, Map<string, unknown[]>]> {
  const found = new Map<string, unknown[]>();
  let before = end;
  for (const { turn, first_number } of session.late_items?.toReversed() ?? []) {
    if (!turnIds.includes(turn) || first_number >= before) continue;
    found.set(turn, (await read(before - first_number, before)).items);
    before = first_number;
  }
  return [before, found];
}

/** Returns why a turn has ended without a result, or nothing if it has not. */
export function endingOf({ status, error }: Task): Ended | undefined {
  if (status === "cancelled") return "stopped";
  if (status !== "failed" && status !== "skipped") return undefined;
  return error?.code === "budget_exhausted" ? "budget_exhausted" : "failed";
}

/** Returns the messages of a turn that has stored no record. An edit that has ended like that replaces nothing. */
export function messagesOfTask(task: Task<unknown, ChatData>): ChatMessage[] {
  const { message, replaces } = task.task_data;
  const ended = endingOf(task);
  if (ended === undefined) return [message];
  return replaces ? [] : [message, newReply(task.id, [], ended)];
}

/** The place at which an edit or a regenerated reply cuts a conversation. */
export interface Cut {
  /** The number of the first stored item to remove. Without it, all of them stay. */
  before?: number;
  /** The records that follow the remaining items, and are not stored yet. */
  following: unknown[];
  /** The items after the cut that are not turns, such as an operator's messages. They follow the new turn. */
  kept: unknown[];
}

/** Finds a prompt in `following`, in the `newest` items or before them. An unknown prompt cuts nothing. */
export async function cutAt(promptId: string, read: ReadItems, newest: SessionItems, following: unknown[]): Promise<Cut> {
  const unstored = splitAt(promptId, following);
  if (unstored) return { following: [...following.slice(0, unstored.position), ...unstored.head], kept: unstored.kept };
  let kept = withoutTurns(following);
  for (let page = newest; page.items.length > 0; page = await read(PAGE_ITEMS, firstNumberOf(page))) {
    const stored = splitAt(promptId, page.items);
    if (stored) return { before: firstNumberOf(page) + stored.position, following: stored.head, kept: [...stored.kept, ...kept] };
    kept = [...withoutTurns(page.items), ...kept];
  }
  return { following, kept: [] };
}

interface Split {
  /** The position of the prompt's record. */
  position: number;
  /** A record of the messages that an import has put before the prompt in that record, if there are any. */
  head: TurnRecord[];
  kept: unknown[];
}

function splitAt(promptId: string, items: unknown[]): Split | undefined {
  for (const [position, item] of [...items.entries()].reverse()) {
    const messages = isTurnRecord(item) ? item.messages : [];
    const count = messages.findIndex(({ role, id }) => role === "user" && id === promptId);
    if (count < 0) continue;
    const turnEnd = count + (isAnswered(messages, count) ? 2 : 1);
    const rest = [...recordsOf(messages.slice(turnEnd)), ...items.slice(position + 1)];
    return { position, head: recordsOf(messages.slice(0, count)), kept: withoutTurns(rest) };
  }
  return undefined;
}

/** Leaves out the records of turns, and each imported prompt that has a reply, together with that reply. */
function withoutTurns(items: unknown[]): unknown[] {
  return items.flatMap((item) => {
    if (!isTurnRecord(item)) return [item];
    if ("turn" in item) return [];
    const { messages } = item;
    const others = messages.filter((_, position) => !isAnswered(messages, position) && !isAnswered(messages, position - 1));
    return others.length === messages.length ? [item] : recordsOf(others);
  });
}

function isAnswered(messages: ChatMessage[], position: number): boolean {
  return messages[position]?.role === "user" && messages[position + 1]?.role === "assistant";
}

function recordsOf(messages: ChatMessage[]): TurnRecord[] {
  return messages.length > 0 ? [{ chat: 1, messages }] : [];
}
