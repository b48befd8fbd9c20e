// Awaits a long list of children as a map: one journal entry, whose children the cluster creates in windows.
//
// The entry notes a digest of its list. If a replay has another list, a further entry continues the map, and only the new items
// run. The results stay with the children (map-results.ts).

import { type Call, type CallOptions, fingerprint, HINTS } from "../replay/call.ts";
import { refusal, StepError } from "../replay/failures.ts";
import { type Identity, idOf, type Row } from "../replay/journal.ts";
import { hasOldData, hasSuccessor } from "../replay/outdated.ts";
import type { Run } from "../replay/run.ts";
import type { MapList } from "./map-list.ts";
import { type MapResults, readMap } from "./map-results.ts";
import { startSending, toWire, writeRequest } from "./requests.ts";

/** The name of the entry is the same in all SDKs. */
export const MAP_NAME = "ctx.gather";

type MapOptions = Omit<CallOptions, "match"> & { returnErrors: boolean; version: string | undefined };

/** A further entry of a map. `count` is its number among those that continue the entry `first`, starting at 1. */
interface Continuation {
  first: Identity;
  count: number;
}

export async function callMap(run: Run, list: MapList, options: MapOptions): Promise<unknown[]> {
  let outcome = await new MapEntry(run, list, options).call();
  while ("first" in outcome) outcome = await new MapEntry(run, list, options, outcome).call();
  const { values, errors } = outcome;
  for (const [position, error] of errors) {
    if (!options.returnErrors) throw new StepError(error);
    values[position] = new StepError(error);
  }
  return values;
}

class MapEntry {
  readonly #run: Run;
  readonly #list: MapList;
  readonly #options: MapOptions;
  readonly #continuation: Continuation | undefined;

  constructor(run: Run, list: MapList, options: MapOptions, continuation?: Continuation) {
    this.#run = run;
    this.#list = list;
    this.#options = options;
    this.#continuation = continuation;
  }

  /** Returns the children's outcomes, or the entry that must continue this one. */
  call(): Promise<MapResults | Continuation> {
    const key = this.#continuation === undefined ? this.#options.key : keyOf(this.#continuation);
    const options = { key, signal: this.#options.signal, [HINTS]: { readMap: (row: Row) => this.#read(row) } };
    return this.#run.call("child", MAP_NAME, options, (call) => void startSending(this.#run, () => this.#send(call)));
  }

  async #send(call: Call): Promise<void> {
    const run = this.#run;
    const list = this.#list;
    const notes = { ...call.entry.notes, items: list.digest, version: this.#options.version };
    for (let first = 0; first < list.size && this.#isAccepted(call);) {
      const tasks = await Array.fromAsync(list.page(first), (item) => toWire(run.attempt, item));
      const marks = list.marks(first, tasks.length);
      const map = { size: list.size, first, marks, tasks, continues: this.#continuation?.first };
      await writeRequest(run, call, { notes, map });
      first += tasks.length;
    }
  }

  /** Returns false once the call was aborted, or the cluster has rejected a page. */
  #isAccepted(call: Call): boolean {
    const { journal, attempt } = this.#run;
    const hasFailed = journal.rows.get(call.id)?.order !== undefined;
    const isPostponed = journal.resumeAtUs !== undefined;
    return this.#run.isPending(call) && !hasFailed && !isPostponed && !attempt.isCancelled;
  }

  async #read(row: Row): Promise<MapResults | Continuation> {
    const { journal, attempt } = this.#run;
    const { first = { name: row.name, key: row.key, n: row.n }, count = 0 } = this.#continuation ?? {};
    const next = { first, count: count + 1 };
    const isContinued = journal.rows.has(idOf({ name: MAP_NAME, key: keyOf(next), n: 0 }));
    if (isContinued) return next;
    if (row.notes?.items === this.#list.digest) return readMap(attempt, row, this.#list);
    this.#checkChange(row);
    return next;
  }

  /** Refuses a list that seems to differ in every run, because each replay would pay for it again. */
  #checkChange(row: Row): void {
    const { page, rows } = this.#run.journal;
    const hasNewData = hasOldData(row, page.data_version);
    const hasNewVersion = row.notes?.version !== this.#options.version;
    const hasNewLength = row.map_size !== this.#list.size && this.#continuation === undefined;
    const problem = "the list of children differs from the recorded one";
    if (!hasNewData && !hasNewVersion && !hasNewLength) {
      const remedy = "Get varying values from a step, or give the changed agent a new version. Then retry the task";
      throw refusal("step_changed", `${problem}, although the task has the same data and version. ${remedy}`);
    }
    if (hasSuccessor(row, rows.values())) {
      throw refusal("step_changed", `${problem}, and later calls were recorded after it. Retry the task from the first of them`);
    }
  }
}

function keyOf({ first, count }: Continuation): string {
  return `${fingerprint(idOf(first), "a map")}+${count}`;
}
