// Records a read of a session's items as their numbers and a digest, instead of copying them into the journal.
// pysrc/taskquorum/common/session_ranges.py computes the same digest. It must never change, because recorded steps contain it.

import { createHash, type Hash } from "node:crypto";
import { isRecord, StoredBlob } from "../json.ts";
import { refusal } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import { startWork } from "../replay/steps.ts";
import { firstNumberOf, readItems, type SessionItems } from "../sessions.ts";

interface ItemRange<Detail> {
  after: number;
  before: number;
  digest: string;
  detail: Detail;
}

export function sessionOf(run: Run): string {
  const { session } = run.attempt.assignment;
  if (session === undefined) throw refusal("no_session", "the task is not a turn of a session. Submit it with session");
  return session;
}

/**
 * Returns the items that `choose` has selected, and the value beside them. A replay reads the items again, which works because
 * they cannot change during a turn.
 */
export async function recordRange<Detail>(
  run: Run,
  match: unknown,
  choose: (session: string) => Promise<[SessionItems, Detail]>,
): Promise<[unknown[], Detail]> {
  const chosen = new Map<string, unknown[]>();
  const work = async (): Promise<ItemRange<Detail>> => {
    const session = sessionOf(run);
    const [found, detail] = await run.attempt.persist(() => choose(session));
    const digest = digestOf(found.items);
    chosen.set(digest, found.items);
    return { after: firstNumberOf(found) - 1, before: found.last_number + 1, digest, detail };
  };
  const range = await run.call<ItemRange<Detail>>(
    "step",
    "ctx.session.range",
    { match },
    (call) => void startWork(run, call, work, {}),
  );
  const items = await run.local(() => chosen.get(range.digest) ?? readAgain(run, range));
  return [items, range.detail];
}

/** An error ends the attempt, because the recorded run did not get that error. */
async function readAgain(run: Run, { after, before, digest }: ItemRange<unknown>): Promise<unknown[]> {
  if (before === after + 1) return [];
  const { attempt } = run;
  const name = attempt.assignment.session ?? attempt.assignment.forked_session ?? "";
  try {
    const { items } = await attempt.persist(() => readItems(attempt.link, attempt.callAtDelivery, name, { after, before }));
    if (digestOf(items) === digest) return items;
    const changed = `the session's items ${after + 1} to ${before - 1}, which have been edited or deleted since the turn read them`;
    throw refusal("session_changed", `the replay needs ${changed}. Submit a new turn instead`);
  } catch (error) {
    run.refuse(error);
    throw error;
  }
}

export function digestOf(items: unknown[]): string {
  const hash = createHash("sha256");
  feed(hash, items);
  return hash.digest("hex").slice(0, 32);
}

/** Encodes a JSON value. JSON text would not do, because each language writes numbers and orders fields differently. */
function feed(hash: Hash, value: unknown): void {
  if (typeof value === "string") {
    hash.update(`s${Buffer.byteLength(value)}:${value}`);
  } else if (value instanceof StoredBlob) {
    hash.update(`b${value.sha256}`);
  } else if (Array.isArray(value)) {
    hash.update(`a${value.length}:`);
    for (const item of value) feed(hash, item);
  } else if (isRecord(value)) {
    const names = Object.keys(value).sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
    hash.update(`o${names.length}:`);
    for (const name of names) {
      feed(hash, name);
      feed(hash, value[name]);
    }
  } else if (typeof value === "number" || typeof value === "bigint") {
    const bytes = Buffer.alloc(9, "n");
    bytes.writeDoubleBE(Number(value) + 0, 1); // The addition turns -0 into 0.
    hash.update(bytes);
  } else {
    hash.update(String(value));
  }
}
