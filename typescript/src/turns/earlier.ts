// Reads the turns that precede the current one, as a single step that does not copy their records.

import type { Attempt } from "../agent/attempt.ts";
import { recordRange } from "../agent/ranges.ts";
import { exchange } from "../blobs.ts";
import type { Task } from "../client.ts";
import { ProblemError } from "../errors.ts";
import type { Run } from "../replay/run.ts";
import { firstNumberOf, readItems, readSession, type SessionItems } from "../sessions.ts";
import type * as wire from "../wire.ts";
import { asMessages, beginsTurn, FORGOTTEN, type Format } from "./memory.ts";
import * as records from "./records.ts";

/** The most items that one turn can append. It also limits the search for the start of a turn. */
export const TURN_ITEMS_MAX = 1_000;

/**
 * The changes to the session that precede a turn's own record. The items are records for turns that could not store one, and the
 * clients' items that followed those turns.
 */
type Place = [droppedCount: number, items: unknown[]];

export interface Earlier {
  /** The items that the model remembers. */
  window: unknown[];
  place: Place;
  /** For an edit, the changes that apply if it replaces nothing. */
  unedited?: Place;
  /** For an edit, the items after the replaced turn that are not turns themselves. They follow its record. */
  kept: unknown[];
  /** The items that clients have appended after this turn's submit. They come last. */
  later: unknown[];
  /** True if the window lacks the conversation's first turns. */
  hasMoved: boolean;
}

export async function readEarlier(
  run: Run,
  format: Format,
  turns: number,
  step: number,
  replaces: string | null,
): Promise<Earlier> {
  const [items, detail] = await recordRange(run, { replaces }, async (session) => {
    const { attempt } = run;
    const read: records.ReadItems = (last, before) => readItems(attempt.link, attempt.callAtDelivery, session, { last, before });
    const count = Math.max(turns, records.ITEMS_MIN);
    let page = await read(count);
    const end = page.last_number + 1;
    let [before, following, later] = await unrecorded(attempt, session, read, page);
    if (before < end) page = await read(count, before);
    const optional: Partial<Pick<Earlier, "kept" | "later" | "unedited">> = later.length > 0 ? { later } : {};
    if (replaces) {
      optional.unedited = [end - before, following];
      const cut = await records.cutAt(replaces, read, page, following);
      following = cut.following;
      optional.kept = cut.kept;
      if (cut.before !== undefined) {
        before = cut.before;
        page = await read(turns, before);
      }
    }
    const size = windowSize(before - 1 + following.length, turns, step);
    await fitWindow(read, page, Math.max(0, size - following.length), format);
    const skipped = Math.max(0, following.length - size);
    const moved = page.items.length < before - 1 || skipped > 0;
    return [page, { ...optional, ...(moved && { moved }), dropped: end - before, records: following, skipped }];
  });
  return {
    window: [...items, ...detail.records.slice(detail.skipped)],
    place: [detail.dropped, detail.records],
    unedited: detail.unedited,
    kept: detail.kept ?? [],
    later: detail.later ?? [],
    hasMoved: detail.moved === true,
  };
}

/** Returns the number of turns that remain if `step` of them leave each time that there are more than `turns`. */
function windowSize(earlierCount: number, turns: number, step: number): number {
  const leftOut = Math.ceil((earlierCount - turns) / step) * step;
  return earlierCount <= turns ? turns : earlierCount - leftOut;
}

/** Extends or shortens the items to this many turns. A turn that was not stored as a record consists of several items. */
async function fitWindow(read: records.ReadItems, page: SessionItems, turns: number, format: Format): Promise<void> {
  const { items } = page;
  const findStarts = (): number[] => [...items.keys()].filter((position) => beginsTurn(items[position], format));
  const mayHaveMore = (): boolean => firstNumberOf(page) > 1 && items.length < turns + TURN_ITEMS_MAX;
  let starts = findStarts();
  while (starts.length < turns && mayHaveMore()) {
    const older = await read(records.PAGE_ITEMS, firstNumberOf(page));
    if (older.items.length === 0) break;
    items.unshift(...older.items);
    starts = findStarts();
  }
  items.splice(0, starts[Math.max(0, starts.length - turns)] ?? items.length);
}

/**
 * Puts the turns without a record among the items. Returns the number of the first item that must move, and the items from there on
 * that precede and follow this turn.
 */
async function unrecorded(
  attempt: Attempt,
  name: string,
  read: records.ReadItems,
  page: SessionItems,
): Promise<[number, unknown[], unknown[]]> {
  const { link, callAtDelivery: call, held } = attempt;
  const session: records.RecentTurns = (await readSession(link, call, name)) ?? {};
  const turnIds = records.unrecordedTurns(session.recent_turns ?? [], page.items);
  const position = turnIds.indexOf(held.task_id);
  if (position < 0) return [page.last_number + 1, [], []];
  const [before, late] = await records.lateItems(session, turnIds, read, page.last_number + 1);
  const preceding: unknown[] = [];
  for (const id of turnIds.slice(0, position)) {
    try {
      const task = await exchange<Task>(link, call, { method: "GET", path: `/tasks/distributed/${id}` });
      if (records.isChatTask(task) && records.endingOf(task)) preceding.push(recordOf(task, await effectsOf(attempt, task)));
    } catch (error) {
      // The turn may have been deleted, or have a type that this agent may not read.
      if (!(error instanceof ProblemError && [403, 404].includes(error.status))) throw error;
    }
    preceding.push(...(late.get(id) ?? []));
  }
  return [before, preceding, turnIds.slice(position).flatMap((id) => late.get(id) ?? [])];
}

/** Returns a sentence about each effect and child task that a turn has started. */
async function effectsOf({ link, call }: Attempt, task: Task): Promise<string[]> {
  const sentences = new Set<string>();
  let after: number | null = task.steps ? 0 : null;
  while (after !== null) {
    const page: wire.StepPage = await exchange(link, call, { method: "GET", path: `/tasks/${task.id}/steps`, query: { after } });
    for (const { kind, status, name } of page.items) {
      const hasStarted = (kind === "effect" || kind === "child") && status !== "open";
      if (hasStarted) sentences.add(`The action ${name} ${status === "completed" ? "has happened" : "may have happened"}.`);
    }
    after = page.next_after;
  }
  return [...sentences];
}

function recordOf(task: Task<unknown, records.ChatData>, effects: string[]): records.TurnRecord {
  const messages = records.messagesOfTask(task);
  if (effects.length > 0) {
    const note = { type: "text", text: `(This reply was lost. ${effects.join(" ")})` };
    return records.newRecord(task.id, messages, asMessages([task.task_data.message, records.newReply(task.id, [note])]));
  }
  const isRefused = records.endingOf(task) === "budget_exhausted";
  return records.newRecord(task.id, messages, isRefused ? FORGOTTEN : undefined);
}
