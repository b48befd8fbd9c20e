// A turn's view of its session. Reads are steps, and changes are committed together with the turn's result.

import { shared } from "../copies.ts";
import { encode, type Raw } from "../json.ts";
import { orRefusal, scope } from "../replay/call.ts";
import { refusal } from "../replay/failures.ts";
import type { Run } from "../replay/run.ts";
import { startWork } from "../replay/steps.ts";
import { readItems, readSession, type SessionItems } from "../sessions.ts";
import type * as wire from "../wire.ts";
import { recordRange, sessionOf } from "./ranges.ts";

const ITEMS_MAX = 1_000;
/**
 * If the state and the new items together exceed this size, the largest values move into blobs. This keeps them well below the
 * cluster's limit of 1 MiB for one turn's changes.
 */
const CHANGES_BYTES_MAX = 512 << 10;

const changesByRun = shared("session.changes", () => new WeakMap<Run, SessionChanges>());

export function hasChangedItems(run: Run): boolean {
  const changes = changesByRun.get(run);
  return changes !== undefined && (changes.append.length > 0 || changes.dropLast > 0 || changes.keepLast !== undefined);
}

export class TurnSession {
  readonly #run: Run;
  readonly #changes: SessionChanges;

  constructor(run: Run, changes: SessionChanges) {
    this.#run = run;
    this.#changes = changes;
  }

  /** The session's name, or `undefined` if the task is not a turn. A fork of a turn gets the original's session name. */
  get id(): string | undefined {
    const { session, forked_session } = this.#run.attempt.assignment;
    return session ?? forked_session;
  }

  /**
   * Returns the session's items as they were before this turn, oldest first. `last` limits them to that many of the newest. The
   * read is recorded as a step, so without `last` every turn stores a copy of the whole history.
   *
   * With `copy: false`, the step has only the items' numbers and a digest. A fork or an exported history of the turn then works
   * only while the session still has those items.
   */
  items<Item = unknown>({ last, copy = true }: { last?: number; copy?: boolean } = {}): Promise<Item[]> {
    if (last !== undefined) checkCount(last);
    const run = this.#run;
    const read = (name: string): Promise<SessionItems<Item>> =>
      readItems(run.attempt.link, run.attempt.callAtDelivery, name, { last });
    if (copy || scope.getStore()?.step) return this.#read("session.items", last, async (name) => (await read(name)).items);
    const items = recordRange(run, last, async (name) => [await read(name), null]).then(([found]) => found as Item[]);
    items.catch(() => {}); // Like any durable call, it may fail while the function awaits another one.
    return items;
  }

  /** Returns the state as it was before this turn. It is null at first. */
  state<State = unknown>(): Promise<State | null> {
    return this.#read("session.state", null, async (name) => {
      const { link, callAtDelivery } = this.#run.attempt;
      return (await readSession<State>(link, callAtDelivery, name))?.state ?? null;
    });
  }

  /** Adds up to 1,000 items in one turn. */
  append(...items: unknown[]): void {
    const { append } = this.#change();
    if (append.length + items.length > ITEMS_MAX) throw refusal("too_many_items", "a turn can append at most 1,000 items");
    append.push(...items.map((item) => this.#json(item)));
  }

  /** Replaces the state. */
  setState(state: unknown): void {
    this.#change().state = this.#json(state);
  }

  /** Removes all items except the newest ones. */
  keep({ last }: { last: number }): void {
    const changes = this.#change();
    const older = checkCount(last) - changes.append.length;
    if (older < 0) changes.append.splice(0, -older);
    changes.keepLast = Math.min(changes.keepLast ?? Infinity, Math.max(0, older));
  }

  /** Removes the newest items. */
  dropLast(count: number): void {
    const changes = this.#change();
    const older = Math.max(0, checkCount(count) - changes.append.length);
    changes.append.length -= count - older;
    changes.dropLast += older;
    if (changes.keepLast !== undefined) changes.keepLast = Math.max(0, changes.keepLast - older);
  }

  #read<T>(name: string, match: unknown, read: (session: string) => Promise<T>): Promise<T> {
    const run = this.#run;
    const work = (): Promise<T> => {
      const session = sessionOf(run);
      return run.attempt.persist(() => read(session));
    };
    if (scope.getStore()?.step) return work();
    return run.call("step", name, { match }, (call) => void startWork(run, call, work, {}));
  }

  #change(): SessionChanges {
    if (this.id === undefined) throw refusal("no_session", "the task is not a turn of a session. Submit it with session");
    if (scope.getStore()?.step) {
      const error = refusal("not_durable", "a replay skips steps, so a step cannot change the session. Do that after the step");
      this.#run.refuse(error);
      throw error;
    }
    this.#changes.isChanged = true;
    changesByRun.set(this.#run, this.#changes);
    return this.#changes;
  }

  #json(value: unknown): string {
    return orRefusal(() =>
      encode(value, "a value of the session", { blobField: this.#run.attempt.link.blobField, repairs: true }),
    );
  }
}

export class SessionChanges {
  isChanged = false;
  readonly append: string[] = [];
  state: string | undefined;
  dropLast = 0;
  keepLast: number | undefined;

  /** Returns the changes for the turn's result. If they are too large, the largest values move into blobs. */
  async toWire(fit: (json: string, bytesMax: number) => Promise<Raw>): Promise<wire.SessionUpdate> {
    const values = [...this.append, ...(this.state === undefined ? [] : [this.state])];
    const total = values.reduce((sum, json) => sum + Buffer.byteLength(json), 0);
    const bytesMax = total <= CHANGES_BYTES_MAX ? CHANGES_BYTES_MAX : CHANGES_BYTES_MAX / values.length;
    const fitted = [];
    for (const json of values) fitted.push(await fit(json, bytesMax));
    const state = this.state === undefined ? undefined : fitted.pop();
    return { append: fitted, state, drop_last: this.dropLast, keep_last: this.keepLast };
  }
}

export function checkCount(count: number): number {
  if (Number.isSafeInteger(count) && count >= 0) return count;
  throw refusal("invalid_count", `the number of items must be a non-negative integer, got ${count}`);
}
