// Reads and writes the journal of one task. Requests are sent one at a time and in order.

import type { Attempt } from "../agent/attempt.ts";
import { resumeTimeUs } from "../agent/batches.ts";
import { ProblemError } from "../errors.ts";
import { Raw } from "../json.ts";
import type * as wire from "../wire.ts";
import { recordOf, refusal } from "./failures.ts";
import { Overdraft } from "./overdraft.ts";

const BATCH_RECORDS_MAX = 500;
const BATCH_CHARACTERS_MAX = 1 << 20;

export type Identity = { name: string; key: string; n: number };
export type Notes = Record<string, unknown>;
export type Entry = Identity & { kind: NonNullable<wire.StepShown["kind"]>; called_after: number; notes: Notes };
export type Row = Identity & Omit<wire.StepShown, "number" | "epoch" | "revision" | "at">;
/** A child task, a graph or a page of a map. */
type Children = { task?: object; graph?: object; map?: MapPage; effects_in_doubt?: wire.EffectInDoubt[] };
type MapPage = { size: number; first: number; tasks: object[] };
/** A step record to write, or children to start. `value` is the decoded `result`, and is not sent. */
export type Write = Identity & wire.StepRecord & Children & { value?: unknown };
type Route = "/steps" | "/steps/call" | "/steps/graph" | "/steps/map";

export function idOf({ name, key, n }: Identity): string {
  return `${n} ${name.length} ${name}${key}`;
}

export class Journal {
  readonly rows = new Map<string, Row>();
  /** The rows that have an outcome, sorted by `order`. An entry is obsolete if its row's `order` has changed since. */
  readonly outcomes: { id: string; order: number }[] = [];
  page: Omit<wire.StepPage, "items" | "next_after" | "cluster_us"> = {
    ...{ generation: 0, submit_revision: 0, calls_ended: 0, last_number: 0, last_sequence: 0 },
    ...{ failures: 0, max_attempts: 0, data_version: 0, notes: {} },
  };
  isBusy = false;
  /** True if the tenant has no room for further steps. */
  isFull = false;
  overdraft = new Overdraft();
  /** Set if the cluster had no memory for some child tasks. A replay starts them again from this cluster time on. */
  resumeAtUs: number | undefined;
  #attempt: Attempt;
  #unsent: { record: Write; sent: () => void }[] = [];
  #wantsPage = false;
  #clockOffsetUs = 0;

  constructor(attempt: Attempt) {
    this.#attempt = attempt;
  }

  get clusterUs(): number {
    return this.#attempt.clock.steadyMs() * 1000 + this.#clockOffsetUs;
  }

  /** Attaches the journal to the task's next attempt. Returns false if rows have been deleted or children were refused. */
  async moveTo(attempt: Attempt): Promise<boolean> {
    if (this.resumeAtUs !== undefined) return false;
    const { generation, submit_revision } = this.page;
    this.#attempt = attempt;
    this.isFull = false;
    this.overdraft = new Overdraft();
    await this.read();
    return generation === this.page.generation && [0, this.page.submit_revision].includes(submit_revision);
  }

  /** Resolves when the record is stored and `rows` shows it. It stays pending if the attempt is lost. */
  write(record: Write): Promise<void> {
    return new Promise((sent) => {
      this.#unsent.push({ record, sent });
      this.#sendSoon();
    });
  }

  /** Schedules a read, which picks up the results of children and the answers to questions. */
  refresh(): void {
    this.#wantsPage = true;
    this.#sendSoon();
  }

  /** Reads the rows that have changed since the last read. */
  async read(): Promise<void> {
    const rows = new Map<string, Row>();
    for (let after: number | null = this.page.last_number; after !== null;) {
      const page: wire.StepPage = await this.#attempt.request("GET", "/steps", undefined, { after });
      const { items, next_after, cluster_us, ...rest } = page;
      for (const row of items) rows.set(idOf(row), row);
      this.page = { ...rest, replacement: rest.replacement ?? this.page.replacement };
      this.#clockOffsetUs = cluster_us - this.#attempt.clock.steadyMs() * 1000;
      after = next_after;
    }
    this.#add([...rows.values()]);
  }

  #add(rows: Row[]): void {
    for (const row of rows.sort((one, other) => (one.order ?? 0) - (other.order ?? 0))) {
      const id = idOf(row);
      if (row.order && row.order !== this.rows.get(id)?.order) this.outcomes.push({ id, order: row.order });
      this.rows.set(id, row);
    }
  }

  #sendSoon(): void {
    if (this.isBusy) return;
    this.isBusy = true;
    queueMicrotask(async () => {
      try {
        while (this.#unsent.length > 0 || this.#wantsPage) {
          const batch = this.#nextBatch();
          if (batch.length > 0) await this.#send(batch.map(({ record }) => record));
          else {
            this.#wantsPage = false;
            await this.read();
          }
          for (const { sent } of batch) sent();
          this.#attempt.wake();
        }
        this.isBusy = false;
      } catch (error) {
        this.#attempt.stop(error);
      }
    });
  }

  /** Takes the next batch of unsent records, which all have the same route. A graph or a page of a map is sent alone. */
  #nextBatch(): { record: Write; sent: () => void }[] {
    let characters = 0;
    const route = routeOf(this.#unsent[0]?.record);
    const recordsMax = route === "/steps" || route === "/steps/call" ? BATCH_RECORDS_MAX : 1;
    const end = this.#unsent.findIndex(({ record }, at) => {
      characters += sizeOf(record);
      const isFull = at === recordsMax || characters > BATCH_CHARACTERS_MAX;
      return at > 0 && (isFull || routeOf(record) !== route);
    });
    return this.#unsent.splice(0, end < 0 ? Infinity : end);
  }

  async #send(batch: Write[]): Promise<void> {
    const { page } = this;
    const { generation } = page;
    const [first] = batch;
    const route = routeOf(first);
    let response: wire.StepsChanged;
    try {
      if (route === "/steps/call") response = await this.#attempt.request("POST", route, { calls: batch, generation });
      else if (route !== "/steps") response = await this.#attempt.request("POST", route, { call: first, generation });
      else {
        const steps = batch.map((record) => ({ ...record, value: undefined }));
        const size = batch.reduce((sum, record) => sum + sizeOf(record), 0);
        const sequence = this.#attempt.sequence.next(page.last_sequence);
        response = await this.#attempt.record({ steps, generation, sequence }, size);
      }
    } catch (error) {
      return this.#recover(batch, error);
    }
    this.isFull = response.held_back === "tenant_bytes";
    const hasPaid = batch.some((record) => Object.values(record.cost ?? {}).some(Boolean));
    this.overdraft.onRecorded(response.held_back === "budget", hasPaid);
    if (first?.map !== undefined && !isLastPage(first.map)) return; // Only the last page adds a row.
    // Build the new rows locally to save a request. Read them from the cluster instead if anything else may have changed.
    const isKnown = batch.every((record) => record.status === "begun" || "value" in record);
    if (!isKnown || response.replayed || response.last_number !== page.last_number + batch.length) return this.read();
    const rows = batch.map(({ value, ...record }) => {
      const number = ++page.last_number;
      return { ...record, result: value, order: record.status === "begun" ? undefined : number } as Row;
    });
    this.#add(rows);
  }

  /**
   * Handles a batch that the cluster has rejected. The records are sent again one by one, so that one bad record does not fail
   * the others. If one is rejected for its content, its durable call is recorded as failed, with the rejection as the error.
   */
  async #recover(batch: Write[], error: unknown): Promise<void> {
    const [first] = batch;
    if (!(error instanceof ProblemError) || first === undefined || error.code === "stale_epoch") throw error;
    if (routeOf(first) !== "/steps" && error.problem.task_status === "cancelling") return this.#attempt.cancel();
    const resumeAtUs = resumeTimeUs(error);
    if (resumeAtUs !== undefined) {
      this.resumeAtUs = resumeAtUs;
      return;
    }
    if (batch.length > 1) {
      for (const record of batch) await this.#send([record]);
      return;
    }
    const { kind, name, key, n, called_after, notes, status, cost, round } = first;
    const isCallsFault = ["too_many_steps", "wrong_state"].every((code) => code !== error.code) && error.status !== 401;
    if (!isCallsFault || kind === undefined || ![undefined, "completed", "asked", "sleeping"].includes(status)) throw error;
    const failure = recordOf(refusal(error.code, error.problem.detail));
    await this.#send([{ kind, name, key, n, called_after, notes, cost, round, status: "failed", error: failure }]);
  }
}

function routeOf({ task, graph, map }: Children = {}): Route {
  if (task !== undefined) return "/steps/call";
  if (graph !== undefined) return "/steps/graph";
  return map === undefined ? "/steps" : "/steps/map";
}

function isLastPage({ first, tasks, size }: MapPage): boolean {
  return first + tasks.length === size;
}

/** Estimates the length of a record's JSON. */
function sizeOf({ result, task, error, question, effects_in_doubt }: Write): number {
  const data = task !== undefined && "task_data" in task ? task.task_data : result;
  return 600 + (data instanceof Raw ? data.text.length : 0) + (error || question || effects_in_doubt ? 8_000 : 0);
}
