// The cluster's side of one task's journal, in memory. An outcome is never overwritten, and every change gets the next number.

import { type Identity, idOf, type Row, type Write } from "../replay/journal.ts";
import type * as wire from "../wire.ts";
import type { SkippingClock } from "./clock.ts";

export type StoredRow = Row & { number: number };

/** For each status of a record, the statuses of an existing row that it may replace. */
const REPLACES: Record<string, readonly string[]> = {
  completed: ["open", "begun", "sleeping", "asked"],
  failed: ["open", "begun", "sleeping", "asked"],
  begun: ["open", "begun"],
  sleeping: ["open", "begun"],
  asked: ["open"],
  called: ["open"],
};

export class StepStore {
  /** The rows, in the order in which they were first written. */
  readonly rows = new Map<string, StoredRow>();
  lastNumber = 0;
  /** The number of the last row that an answer or a signal has completed. */
  lastAnswerNumber = 0;
  /** Like `lastAnswerNumber`, but it also covers the outcomes of children. */
  lastArrivalNumber = 0;
  callsEnded = 0;
  readonly #clock: SkippingClock;
  readonly #signals: { name: string; value: unknown }[] = [];

  constructor(clock: SkippingClock) {
    this.#clock = clock;
  }

  /** The open questions and waits for signals. */
  get asked(): StoredRow[] {
    return [...this.rows.values()].filter(({ status }) => status === "asked");
  }

  /** The time at which the first open sleep ends, on the steady clock. */
  get nextSleepMs(): number {
    const open = [...this.rows.values()].filter((row) => row.status === "sleeping" && row.cancelled_after === undefined);
    return Math.min(...open.map((row) => (row.until_cluster_us ?? Infinity) / 1000));
  }

  get hasUnreadSignals(): boolean {
    return this.#signals.length > 0;
  }

  /** Applies one record, and returns false if it was ignored. Call `handOutSignals` after a batch. */
  apply(record: Write): boolean {
    const status = record.task === undefined ? (record.status ?? "completed") : "called";
    const row = this.rows.get(idOf(record));
    if (status === "abandoned") return true;
    if (status === "cancel") return this.#cancel(record, row);
    if (status === "reopen" || status === "defer") {
      if (row === undefined) return false;
      if (status === "reopen") this.#reopen(record, row);
      else this.#put(row, { order: this.lastNumber + 1 });
      return true;
    }
    if (row !== undefined && !REPLACES[status]?.includes(row.status)) return false;
    this.#put(record, { ...descriptionOf(record), status: status as Row["status"], ...this.#stateOf(record) });
    return true;
  }

  answer(row: Identity, result: unknown): void {
    this.#arrive(row, { status: "completed", result });
    this.lastAnswerNumber = this.lastNumber;
  }

  endCall(call: Identity, outcome: Partial<Row>): void {
    this.callsEnded++;
    this.#arrive(call, outcome);
  }

  sendSignal(name: string, value: unknown): void {
    this.#signals.push({ name, value });
    this.handOutSignals();
  }

  handOutSignals(): void {
    if (this.#signals.length === 0) return;
    for (const row of this.asked) {
      const at = this.#signals.findIndex(({ name }) => name === row.question?.signal);
      if (at >= 0) this.answer(row, this.#signals.splice(at, 1)[0]?.value);
    }
  }

  #stateOf({ status, result = null, error, cost, sleep_ms = 0, question }: Write): Partial<Row> {
    const ended = { cost: cost as Row["cost"], order: this.lastNumber + 1, reopened: undefined };
    if (status === "completed") return { ...ended, result };
    if (status === "failed") return { ...ended, error };
    if (status === "sleeping") return { until_cluster_us: this.#clock.clusterUs + sleep_ms * 1000 };
    if (status !== "asked") return {};
    const defaults = { name: "", prompt: "", signal: null, schema: null, deadline: null };
    const asked_at = new Date(this.#clock.wallMs()).toISOString();
    return { question: { ...defaults, ...question, id: this.lastNumber + 1, asked_at } as wire.Question };
  }

  #cancel(record: Write, row: StoredRow | undefined): boolean {
    if (row?.cancelled_after !== undefined) return false;
    const status = row === undefined || row.status === "asked" ? "open" : row.status;
    this.#put(record, { ...descriptionOf(record), status, cancelled_after: record.cancelled_after ?? 0 });
    // The function has never received this signal, so the next wait gets it.
    if (row?.kind === "signal" && row.status === "completed") this.#signals.unshift({ name: row.name, value: row.result });
    return true;
  }

  #reopen(record: Write, row: StoredRow): void {
    const marks = { ...descriptionOf(record), cancelled_after: undefined, reopened: true };
    const isWithdrawn = row.cancelled_after !== undefined;
    const hasUnseenFailure = isWithdrawn && row.kind === "child" && row.status === "failed" && row.error?.code !== "cancelled";
    const hasReturnedSignal = isWithdrawn && row.kind === "signal";
    if (hasUnseenFailure || (row.status === "completed" && !hasReturnedSignal)) {
      this.#put(row, { ...marks, order: this.lastNumber + 1 });
    } else if (row.order !== undefined || row.status === "asked") {
      const noOutcome = { order: undefined, error: undefined, result: undefined, arrived_cluster_us: undefined };
      this.#put(row, { ...marks, ...noOutcome, status: row.kind === "effect" ? "begun" : "open" });
    } else this.#put(row, marks);
  }

  #arrive(row: Identity, outcome: Partial<Row>): void {
    this.#put(row, { ...outcome, order: this.lastNumber + 1, reopened: undefined, arrived_cluster_us: this.#clock.clusterUs });
    this.lastArrivalNumber = this.lastNumber;
  }

  #put({ name, key, n }: Identity, changes: Partial<Row>): void {
    const id = idOf({ name, key, n });
    this.rows.set(id, { name, key, n, status: "open", ...this.rows.get(id), ...changes, number: ++this.lastNumber });
  }
}

function descriptionOf({ kind, called_after, notes }: Write): Partial<Row> {
  return kind === undefined ? {} : { kind, called_after, notes: notes as Row["notes"] };
}
