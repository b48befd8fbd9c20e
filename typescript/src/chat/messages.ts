// Reads the messages that people have seen in a conversation, one page at a time.

import type { Client } from "../client.ts";
import { firstNumberOf, type SessionItems } from "../sessions.ts";
import { loadFiles, urlOfContent } from "../turns/files.ts";
import * as records from "../turns/records.ts";
import type { Part } from "./parts.ts";
import { forBrowser, unlessMissing } from "./streams.ts";

/** One page of a conversation. */
export interface ChatMessages<Message = records.ChatMessage> {
  /** The `UIMessage`s, oldest first. */
  messages: Message[];
  /** The value of `before` for the previous page, or null at the start of the conversation. */
  before: number | null;
  /** The id of the turn that is running or waiting. The page should then resume its stream. */
  current_turn: string | null;
  /** The value of `after` with which `client.waitForSession` waits for the next change. */
  revision: number;
}

/**
 * Returns the messages of a conversation for `useChat`. A session that does not exist has none. A page has `last` stored turns,
 * 20 by default. The newest page also has the prompts of turns that are unfinished, or have ended without a reply, and
 * then the held records.
 */
export async function chatMessages<Message = records.ChatMessage>(
  client: Client,
  session: string,
  { last = 20, before = null }: { last?: number; before?: number | null } = {},
): Promise<ChatMessages<Message>> {
  if (!(last >= 1)) throw new TypeError(`chatMessages(): last must be at least 1, got ${last}`);
  const read: records.ReadItems = (count, end) => client.sessionItems(session, { last: count, before: end });
  // Read the session first. A turn that ends in between then has its record among the items.
  const shown = await client.session(session);
  if (shown === undefined) return { messages: [], before: null, current_turn: null, revision: 0 };
  const selected = await read(last, before ?? undefined);
  const [page, following] = await withUnrecordedTurns(client, before === null ? shown : {}, read, selected, last);
  const stored = [...page.items, ...following, ...(selected.held ?? [])]
    .filter(records.isTurnRecord)
    .flatMap(({ messages }) => messages);
  const messages = (await loadFiles(client, stored)).map((message) => ({ ...message, parts: message.parts.map(withUrl) }));
  const hasEarlier = page.items.length > 0 && firstNumberOf(page) > shown.last_number - shown.item_count + 1;
  return {
    messages: JSON.parse(JSON.stringify(messages, forBrowser)),
    before: hasEarlier ? firstNumberOf(page) : null,
    current_turn: shown.current_turn,
    revision: shown.revision,
  };
}

/** Returns the items without those that a running edit replaces, and records for the turns that have none. */
async function withUnrecordedTurns(
  client: Client,
  session: records.RecentTurns,
  read: records.ReadItems,
  stored: SessionItems,
  last: number,
): Promise<[SessionItems, unknown[]]> {
  const recentTurns = session.recent_turns ?? [];
  const isTooShort = recentTurns.length > 0 && stored.items.length === last && last < records.ITEMS_MIN;
  const newest = isTooShort ? await read(records.ITEMS_MIN, stored.last_number + 1) : stored;
  const turnIds = records.unrecordedTurns(recentTurns, newest.items);
  const [firstLate, late] = await records.lateItems(session, turnIds, read, stored.last_number + 1);
  let page = late.size > 0 ? await read(last, firstLate) : stored;
  let following: unknown[] = [];
  for (const id of turnIds) {
    const task = await unlessMissing(client.get(id));
    if (task !== undefined && records.isChatTask(task)) {
      const { replaces } = task.task_data;
      let kept: unknown[] = [];
      if (replaces && records.endingOf(task) === undefined) {
        const cut = await records.cutAt(replaces, read, page, following);
        following = cut.following;
        kept = cut.kept;
        if (cut.before !== undefined) page = await read(last, cut.before);
      }
      following.push(records.newRecord(id, records.messagesOfTask(task)), ...kept);
    }
    following.push(...(late.get(id) ?? []));
  }
  return [page, following];
}

function withUrl(part: Part): Part {
  const { data, ...fields } = part;
  return part.type === "file" && data instanceof Uint8Array
    ? { ...fields, url: urlOfContent(data, String(part.mediaType)) }
    : part;
}
