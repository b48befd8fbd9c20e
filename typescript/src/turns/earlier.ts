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

/** The most items that one turn can append. It limits the search for the start of a turn. */
const TURN_ITEMS_MAX = 1_000;

export interface Earlier {
  /** The items that the model remembers. */
  window: unknown[];
  /** The number of stored items that this turn replaces. */
  droppedCount: number;
  /** The records to append before this turn's own, for turns that could not store one. */
  missingRecords: records.TurnRecord[];
  /** For an edit, the missing records of the conversation as it is without the edit. */
  uneditedRecords?: records.TurnRecord[];
}

export async function readEarlier(run: Run, format: Format, turns: number, replaces: string | null): Promise<Earlier> {
  const [items, detail] = await recordRange(run, { replaces }, async (session) => {
    const { attempt } = run;
    const read: records.ReadItems = (last, before) => readItems(attempt.link, attempt.call, session, { last, before });
    let page = await read(Math.max(turns, records.ITEMS_MIN));
    let cut: records.Cut = { following: await missingRecords(attempt, session, page.items) };
    const edit = replaces ? { unedited: cut.following } : {};
    if (replaces) cut = await records.cutAt(replaces, read, page, cut.following);
    let dropped = 0;
    if (cut.before !== undefined) {
      dropped = page.last_number + 1 - cut.before;
      page = await read(turns, cut.before);
    }
    await fitWindow(read, page, Math.max(0, turns - cut.following.length), format);
    return [page, { ...edit, dropped, records: cut.following, skipped: Math.max(0, cut.following.length - turns) }];
  });
  return {
    window: [...items, ...detail.records.slice(detail.skipped)],
    droppedCount: detail.dropped,
    missingRecords: detail.records,
    uneditedRecords: detail.unedited,
  };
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

/** Returns records for the turns that have ended without one, for example because they were stopped before they started. */
async function missingRecords(attempt: Attempt, session: string, items: unknown[]): Promise<records.TurnRecord[]> {
  const { link, call, held } = attempt;
  const recent = (await readSession(link, call, session))?.recent_turns ?? [];
  const preceding = recent.slice(0, Math.max(0, recent.indexOf(held.task_id)));
  const found: records.TurnRecord[] = [];
  for (const id of records.unrecordedTurns(preceding, items)) {
    try {
      const task = await exchange<Task>(link, call, { method: "GET", path: `/tasks/distributed/${id}` });
      if (records.isChatTask(task) && records.endingOf(task)) found.push(recordOf(task, await effectsOf(attempt, task)));
    } catch (error) {
      // The turn may have been deleted, or have a type that this agent may not read.
      if (!(error instanceof ProblemError && [403, 404].includes(error.status))) throw error;
    }
  }
  return found;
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
