// The life of one task in memory: its attempts, waits, retries, children and cancellation.

import { newId } from "../addresses.ts";
import type { Update } from "../agent/updates.ts";
import { ProblemError } from "../errors.ts";
import { type Amounts, addTo } from "../replay/call.ts";
import { type Identity, idOf, type Notes, type Write } from "../replay/journal.ts";
import type * as wire from "../wire.ts";
import type { SkippingClock } from "./clock.ts";
import { OutputStore } from "./output.ts";
import { StepStore } from "./steps.ts";

const STEPS_MAX = 10_000;
const DEFAULT_RETRY = { max_attempts: 3, backoff_ms: 200, factor: 2 };
const BACKOFF_MAX_MS = 60_000;
const UNREAD_SIGNALS = { code: "signals_unread", message: "The task completed with unread signals." };

export type Spec = Pick<wire.Assignment, "task_type" | "task_data" | "session" | "due_at" | "devices"> & {
  inputs?: Record<string, unknown>;
  retry?: wire.RetryPolicy;
};
export type Ended = "completed" | "failed" | "cancelled";

export function problem(status: number, code: string, detail: string, fields: Partial<wire.Problem> = {}): ProblemError {
  return new ProblemError("the test environment", { status, code, detail, ...fields } as wire.Problem);
}

export class MemoryTask {
  readonly id = newId();
  readonly spec: Spec;
  readonly steps: StepStore;
  readonly output = new OutputStore();
  readonly cost: Amounts = {};
  readonly logs: string[] = [];
  readonly warnings: wire.TaskWarning[] = [];
  readonly children: MemoryTask[] = [];
  ended: Ended | undefined;
  result: unknown;
  quality: number | undefined;
  progress: number | undefined;
  progressMessage: string | undefined;
  error: wire.FailureError | undefined;
  attempts = 0;
  isCancelled = false;
  /** The conditions that end the task's suspension, while it is suspended. */
  awaited: Partial<wire.AwaitBody> | undefined;
  readonly #clock: SkippingClock;
  readonly #retry: wire.RetryPolicy & typeof DEFAULT_RETRY;
  readonly #openCalls = new Map<string, MemoryTask>();
  #onEnd: (() => void) | undefined;
  #failures = 0;
  #generation = 0;
  #notes: Notes = {};
  #checkpoint: unknown = null;

  constructor(spec: Spec, clock: SkippingClock) {
    this.spec = spec;
    this.steps = new StepStore(clock);
    this.#clock = clock;
    this.#retry = { ...DEFAULT_RETRY, ...spec.retry };
  }

  /** The time at which a suspended task wakes by itself, on the steady clock. */
  get dueMs(): number {
    return (this.awaited?.until_cluster_us || Infinity) / 1000;
  }

  /** Whether the task can have an attempt, unless it has one already. */
  get isReady(): boolean {
    if (this.ended) return false;
    if (this.awaited === undefined || this.isCancelled) return true;
    const { calls_ended, seen_number = Infinity } = this.awaited;
    const hasCalls = this.steps.callsEnded >= (calls_ended || Infinity);
    return hasCalls || this.steps.lastAnswerNumber > seen_number || this.dueMs <= this.#clock.steadyMs();
  }

  assign(): wire.Assignment {
    const { task_type, task_data, session, due_at, devices, inputs = {} } = this.spec;
    this.awaited = undefined;
    this.attempts++;
    return {
      task_id: this.id,
      task_type,
      task_data,
      session,
      due_at,
      devices,
      inputs: Object.fromEntries(Object.entries(inputs).map(([name, result]) => [name, { result }])),
      tenant: "default",
      epoch: this.attempts,
      attempt: this.attempts,
      checkpoint: this.#checkpoint,
      has_steps: this.steps.lastNumber > 0 || this.#generation > 0,
      cancel_requested: this.isCancelled,
    } as wire.Assignment;
  }

  page(after: number): object {
    return {
      ...this.changed(),
      items: [...this.steps.rows.values()].filter(({ number }) => number > after),
      next_after: null,
      generation: this.#generation,
      notes: this.#notes,
      failures: this.#failures,
      max_attempts: this.#retry.max_attempts,
      submit_revision: 1,
      last_sequence: 0,
      data_version: 0,
    };
  }

  changed(replayed = false): Partial<wire.StepsChanged> {
    const { callsEnded, lastNumber } = this.steps;
    return { replayed, held_back: null, calls_ended: callsEnded, last_number: lastNumber, cluster_us: this.#clock.clusterUs };
  }

  record({ steps, warnings = [] }: { steps: Write[]; warnings?: wire.TaskWarning[] }): object {
    this.#checkRoom(steps);
    let isReplayed = false;
    for (const record of steps) {
      if (!this.steps.apply(record)) isReplayed = true;
      if (record.advances) this.#failures = 0;
      if (record.cancel_child) this.#openCalls.get(idOf(record))?.cancel();
      this.#charge(record.cost);
    }
    this.steps.handOutSignals();
    const isNew = ({ message }: wire.TaskWarning): boolean => this.warnings.every((known) => known.message !== message);
    this.warnings.push(...warnings.filter(isNew));
    return this.changed(isReplayed);
  }

  call({ calls }: { calls: Write[] }, create: (spec: Spec) => MemoryTask): object {
    if (this.isCancelled) throw problem(409, "wrong_state", "the task is being cancelled", { task_status: "cancelling" });
    this.#checkRoom(calls);
    for (const call of calls) {
      if (!this.steps.apply(call)) continue;
      const child = create({ ...(call.task as Spec), due_at: this.spec.due_at });
      child.#onEnd = () => this.#endCall(call, child);
      this.#openCalls.set(idOf(call), child);
      this.children.push(child);
    }
    return this.changed();
  }

  forget({ checkpoint, notes }: { checkpoint: unknown; notes: Notes }): object {
    this.steps.rows.clear();
    this.#generation++;
    this.#checkpoint = checkpoint;
    this.#notes = notes;
    return this.changed();
  }

  suspend(awaited: wire.AwaitBody): object {
    this.awaited = awaited;
    this.#notes = (awaited.notes as Notes | undefined) ?? this.#notes;
    this.#charge(awaited.cost);
    return {};
  }

  update({ log = [], progress, message }: Partial<Update>): void {
    this.logs.push(...log.map(({ text }) => text));
    this.progress = progress ?? this.progress;
    this.progressMessage = message ?? this.progressMessage;
  }

  finish({ status, result, error, cost, quality }: wire.TaskFinished): void {
    this.#charge(cost);
    if (this.isCancelled) this.#end("cancelled");
    else if (status === "completed") {
      if (this.steps.hasUnreadSignals) this.warnings.push(UNREAD_SIGNALS);
      this.result = result;
      this.quality = quality;
      this.#end("completed");
    } else if (error) this.#fail(error);
  }

  cancel(): void {
    this.isCancelled = true;
    if (this.attempts === 0) this.#end("cancelled");
    for (const child of this.#openCalls.values()) child.cancel();
  }

  #fail(error: wire.FailureError): void {
    const { max_attempts, backoff_ms, factor, max_backoff_ms, non_retryable = [] } = this.#retry;
    this.#failures++;
    const isRetried = error.retryable && !non_retryable.includes(error.code) && this.#failures < max_attempts;
    if (!isRetried) {
      this.error = error;
      this.#end("failed");
      return;
    }
    const longestMs = max_backoff_ms ?? Math.max(BACKOFF_MAX_MS, backoff_ms);
    const backoffMs = Math.min(backoff_ms * factor ** (this.#failures - 1), longestMs);
    this.awaited = { until_cluster_us: this.#clock.clusterUs + 1000 * Math.max(backoffMs, error.retry_after_ms ?? 0) };
  }

  #end(how: Ended): void {
    this.ended = how;
    for (const child of this.#openCalls.values()) child.cancel();
    this.#onEnd?.();
  }

  #endCall(call: Identity, child: MemoryTask): void {
    this.#openCalls.delete(idOf(call));
    const { code = "cancelled", message = "the child task was cancelled" } = child.error ?? {};
    if (child.ended === "completed") this.steps.endCall(call, { status: "completed", result: child.result });
    else this.steps.endCall(call, { status: "failed", error: { code, message } });
  }

  #charge(cost: unknown): void {
    addTo(this.cost, cost as Amounts | undefined);
  }

  #checkRoom(records: Write[]): void {
    const { rows } = this.steps;
    const added = records.filter((record) => !rows.has(idOf(record))).length;
    if (rows.size + added > STEPS_MAX) throw problem(409, "too_many_steps", "the journal has 10,000 entries. Use ctx.restart");
  }
}
