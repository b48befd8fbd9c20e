// The replay engine. It runs one task function against its journal, by four rules:
//
// 1. The function advances in activations. An activation delivers one outcome, in journal order, and lasts until the microtask
// queue is empty.
//
// 2. Durable calls are made only during an activation, so every attempt makes them in the same one. A call is identified by its
// name, its key and the number of earlier calls with that name and key. Steps that share a name within one activation need a key
// or a `match` value.
//
// 3. New work starts only when all recorded outcomes have been delivered, and every record has been matched to a call.
//
// 4. To end an attempt, the engine stops delivering outcomes. It throws no exception, which the function could swallow.

import type { Attempt } from "../agent/attempt.ts";
import { wholeResult } from "../agent/whole-results.ts";
import { ProblemError, TaskquorumError } from "../errors.ts";
import type { Raw } from "../json.ts";
import type * as wire from "../wire.ts";
import {
  addTo,
  type Call,
  digestOfCall,
  doubtsOf,
  fingerprint,
  groupOf,
  HINTS,
  type HintedOptions,
  type OpenStream,
  scope,
  titleOf,
} from "./call.ts";
import { isRetryable, refusal, StepError, TaskCancelled, thrownFor } from "./failures.ts";
import { type Entry, idOf, Journal, type Notes, type Row } from "./journal.ts";
import { isKept, KeptEffects } from "./kept.ts";
import { hasOldData, hasSuccessor, isOutdated, isRolledBack } from "./outdated.ts";
import { unpack } from "./values.ts";

/** How often a running attempt polls the journal, in case a notification from the cluster was lost. */
const POLL_MS = 2_000;
/** The longest wait of a cancellation for effects. It leaves a third of the default grace period for storing the result. */
const FINISH_EFFECTS_MS = 20_000;
const NAME_BYTES_MAX = 200;

type Finish = { result: unknown } | { error: unknown; isFinal?: boolean } | { restart: Raw };
export type Ending = Finish | { suspend: Partial<wire.AwaitBody> };

const never = (): Promise<never> => new Promise(() => {});

export class Run {
  readonly journal: Journal;
  attempt: Attempt;
  /** Aborts when the task is cancelled. */
  readonly cancellation = new AbortController();
  /** The abort reasons of the durable calls that were aborted through their signals. */
  readonly withdrawals = new WeakSet<object>();
  /** The effects whose last call has an unknown outcome, identified by `doubtsOf`, with that call if it is known. */
  readonly unknownEffects = new Map<string, Call | undefined>();
  /** The warnings that the task gets if its function returns now, by a key that their source has chosen. */
  readonly warningsAtEnd = new Map<string, { code: string; message: string }>();
  readonly keptEffects = new KeptEffects();
  /** The number of steps that the run must wait for before it can end. */
  working = 0;
  /** Whether the task's cancellation waits for running effects, so that the function receives their results first. */
  finishesEffects = false;
  /** Gets each value that the task emits with the kind `ui`, also in a replay. */
  onUiPart: ((part: unknown) => void) | undefined;
  /** True once a chat turn has returned its reply, which a stop must then no longer cost. */
  hasReplied = false;
  /** The function's rating of its result. It belongs to the run, because a suspended run can continue in another attempt. */
  quality: number | undefined;
  #cancelDeadlineMs: number | undefined;
  #main: (() => unknown) | undefined;
  #finish: Finish | undefined;
  #refusal: { error: unknown } | undefined;
  #isActive = false;
  #hasBegun = false;
  /** The `order` of the last outcome that the function has received. */
  #delivered = 0;
  #cursor = 0;
  /** The `order` of the last outcome that an earlier attempt received, or -1 once the replay has caught up. */
  #seenUntil = -1;
  /** The `order` of the last outcome after which an earlier attempt made or aborted a recorded call. */
  #actedUntil = 0;
  /** The `order` of the last outcome that the journal had when this run began. */
  #inheritedUntil = 0;
  /** The `order` of the last outcome after which an earlier attempt may have started a step, and crashed before recording it. */
  #mayHaveActedUntil = 0;
  #callsSinceDelivery: Call[] = [];
  readonly #counts = new Map<string, { n: number; activation?: number }>();
  #byGist = new Map<unknown, Row[]>();
  /** After a retry or fork, effects can come in another order. Their records are then found by name, key and `match`. */
  #effectsByValues = new Map<string, Row[]>();
  /** The `order` of each outcome directly after which an earlier attempt made a recorded call with the task's present data. */
  #actedOn = new Set<number | undefined>();
  readonly #rejectable: Call[] = [];
  readonly #claimed = new Set<string>();
  readonly #pending = new Map<string, Call>();
  readonly #pendingEffects = new Set<string>();
  readonly #unstarted = new Set<Call>();
  readonly #sleeps = new Set<Call>();
  /** Resolves when the task function has ended, or is stuck at a call that will never return. */
  readonly #halted = Promise.withResolvers<void>();
  /** Resolves when the run has ended with the function's result or error. */
  readonly #ended = Promise.withResolvers<void>();
  readonly #locals: { settle?: () => void }[] = [];

  constructor(attempt: Attempt, main: (run: Run) => unknown) {
    this.attempt = attempt;
    this.journal = new Journal(attempt);
    this.#main = () => main(this);
  }

  /** The `order` of the latest outcome that the task function has received. */
  get delivered(): number {
    return this.#delivered;
  }

  /** True if an earlier attempt has already run the code that is running now. */
  get isReplaying(): boolean {
    return this.#delivered <= this.#seenUntil;
  }

  /** True if the engine has failed the attempt. */
  get isRefused(): boolean {
    return this.#refusal !== undefined;
  }

  /** The number of journal entries that the function's calls have taken so far. */
  get callCount(): number {
    return this.#claimed.size;
  }

  /** Returns the record that the next call of a child with this name and key would get. */
  nextRecord(name: string, key: string): Row | undefined {
    const n = this.#counts.get(idOf({ name, key, n: 0 }))?.n ?? 0;
    return this.journal.rows.get(idOf({ name, key, n }));
  }

  isPending(call: Call): boolean {
    return this.#pending.has(call.id);
  }

  // ---- called by the task function ----

  /** Makes a durable call. `start` runs its work, unless the call has a record. */
  call<T>(kind: Entry["kind"], name: string, options: HintedOptions, start: Call["start"]): Promise<T> {
    const title = `the ${kind} ${JSON.stringify(name)}`;
    const own = String(options.key ?? "");
    const hints = options[HINTS] ?? {};
    if (scope.getStore()?.step) throw refusal("not_durable", `${title} was called inside a step. Move it out of the step`);
    if (!name || [name, own].some((text) => !text.isWellFormed() || Buffer.byteLength(text) > NAME_BYTES_MAX)) {
      throw refusal("invalid_name", `${title.slice(0, 100)} needs a name and a key of valid text, of at most 200 bytes each`);
    }
    const isCleanup = this.cancellation.signal.aborted;
    if (isCleanup && kind === "child") throw refusal("cancelled", `a cancelled task cannot start ${title}. Use a step`);
    const matched = "match" in options ? fingerprint(options.match, title) : undefined;
    const notes: Notes = {
      fingerprint: matched,
      digest: kind === "effect" ? digestOfCall(own, hints.inputs?.digest ?? matched) : undefined,
      gist: hints.gist === undefined ? undefined : fingerprint([name, hints.gist, isCleanup], title),
      data_version: this.journal.page.data_version || undefined,
      matched: hints.isMatched || undefined,
      optional: isCleanup || undefined,
      follows_signal: hints.hasOptionalSignal,
      start_ms: Date.now(),
    };
    if (!this.checkTurn(`${title} was called`)) return this.#outOfTurn(title);

    // Prefix the keys of cleanup calls after a cancellation, so that a retry of the task does not reuse their records.
    const given = `${isCleanup ? `cleanup ${this.attempt.epoch}/` : ""}${own}${kind === "question" || kind === "signal" ? "?" : ""}`;
    const recorded = isCleanup ? undefined : this.#recordWithGist(notes.gist);
    if (recorded !== undefined) notes.fingerprint = recorded.notes?.fingerprint;
    const key = recorded?.key ?? given;
    const group = idOf({ name, key, n: 0 });
    const count = this.#counts.getOrInsert(group, { n: 0 });
    if (kind === "step" && !("match" in options) && !hints.isOrdered) {
      // Reject two steps with the same name and key that start together. Only their order would distinguish them, and a replay
      // may start them in another order, for example because a cache makes one branch faster.
      if (count.activation === this.#delivered) {
        this.refuse(
          refusal("needs_key", `${title} was started twice at once, so a replay could swap the results. Give each a key`),
        );
      }
      count.activation = this.#delivered;
    }
    const usualN = count.n;
    const matching = kind === "effect" ? this.#effectWithValues(group, notes) : undefined;
    while (matching === undefined && this.#passesOver(idOf({ name, key, n: count.n }), notes)) count.n++;
    const entry = { kind, name, key, n: matching?.n ?? count.n++, called_after: this.#delivered, notes };
    if (kind === "effect" && entry.n !== usualN) notes.moved = true;
    const { promise, resolve, reject } = Promise.withResolvers<unknown>();
    const isSecondTry = kind === "step" && entry.n > usualN;
    const call: Call = { id: idOf(entry), key: own, entry, hints, isSecondTry, start, resolve, reject };
    if (hints.isRejectedBy) this.#rejectable.push(call);
    if (kind === "effect") {
      if (this.#pendingEffects.has(groupOf(call))) {
        const remedy = "Give each item its own key. To try again after a time limit, abort the first call with ctx.timeout";
        this.refuse(refusal("needs_key", `${title} was called again while its last call is pending. ${remedy}`));
      }
      this.#pendingEffects.add(groupOf(call));
    }
    this.#pending.set(call.id, call);
    if (kind === "sleep") this.#sleeps.add(call);
    this.#claim(call);
    this.#callsSinceDelivery.push(call);

    const row = this.journal.rows.get(call.id);
    const hasIgnoredSignal = hints.hasOptionalSignal && row !== undefined && !row.notes?.follows_signal;
    const signal = hasIgnoredSignal ? undefined : options.signal;
    const withdraw = (): void => {
      if (hints.hasOptionalSignal && !this.#isActive) return;
      const isLive = this.#pending.has(call.id) && this.#finish === undefined;
      if (isLive && this.checkTurn(`${titleOf(entry)} was aborted`)) this.#withdraw(call, signal?.reason);
    };
    if (signal?.aborted) withdraw();
    else if (signal !== undefined) {
      signal.addEventListener("abort", withdraw);
      call.forget = () => signal.removeEventListener("abort", withdraw);
    }
    // Prevent an unhandled rejection, because this call can fail while the function is still awaiting another one.
    promise.catch(() => {});
    return promise as Promise<T>;
  }

  /**
   * Waits for work that is not recorded. Meanwhile, the task function receives no outcomes of durable calls, so the work's
   * duration cannot change the order of its calls.
   */
  async local<T>(work: () => T | PromiseLike<T>): Promise<T> {
    if (scope.getStore()?.step) return work();
    if (!this.checkTurn("ctx.local was called")) return this.#outOfTurn("ctx.local");
    const local: { settle?: () => void } = {};
    this.#locals.push(local);
    const outcome = (async () => work())();
    return new Promise((resolve) => {
      const ready = (): void => {
        local.settle = () => resolve(outcome);
        this.attempt.wake();
      };
      outcome.then(ready, ready);
    });
  }

  /** Ends the run, so that the function starts again from a checkpoint. */
  restart(checkpoint: Raw): Promise<never> {
    const open = [...this.#pending.values()].find(({ entry }) => entry.kind !== "sleep");
    if (open)
      throw refusal("restart_too_early", `ctx.restart was called while ${titleOf(open.entry)} is pending. Await or abort it`);
    this.#finish ??= { restart: checkpoint };
    this.attempt.wake();
    return never();
  }

  /** Ends the run as if the function had thrown the error. */
  throw(error: unknown): void {
    this.#finish ??= { error };
    this.attempt.wake();
  }

  checkTurn(what: string): boolean {
    if (!this.#isActive) this.#halted.resolve();
    if (!this.#isActive && this.#finish === undefined) {
      const remedy =
        "Put that timer or I/O into ctx.step, or into ctx.local if it must not be recorded. For a time limit, use ctx.timeout";
      this.refuse(
        refusal("not_durable", `${what} after the function had awaited something that a replay cannot repeat. ${remedy}`),
      );
    }
    return this.#isActive;
  }

  /** Fails the attempt, in a way that the function cannot catch. */
  refuse(error: unknown): void {
    this.#refusal ??= { error };
    this.attempt.wake();
  }

  /**
   * Returns the promise of a call that was made outside an activation. If the function has finished, the call comes from code that
   * outlives the task, and is rejected. The rejection waits for the end of the run, so that it cannot change the task's outcome.
   */
  #outOfTurn(title: string): Promise<never> {
    if (this.#finish === undefined || "restart" in this.#finish) return never();
    const error = new TaskquorumError(
      `${title} was called for the task ${this.attempt.held.task_id}, whose function has already finished. A loop that several ` +
        "tasks share cannot call steps. Let each task wait for the loop inside a step of its own",
    );
    const { promise, reject } = Promise.withResolvers<never>();
    // A loop that catches the error and calls again at once must not block the event loop.
    void this.#ended.promise.then(() => setImmediate(reject, error));
    promise.catch(() => {});
    return promise;
  }

  #recordWithGist(gist: unknown): Row | undefined {
    const rows = gist === undefined ? undefined : this.#byGist.get(gist);
    return rows?.find((row) => row.called_after === this.#delivered && !this.#claimed.has(idOf(row)));
  }

  #effectWithValues(group: string, notes: Notes): Row | undefined {
    const rows = this.#effectsByValues.get(group + notes.fingerprint) ?? [];
    const isFree = (row: Row): boolean => !this.#claimed.has(idOf(row));
    const calledHere = rows.find((row) => !row.rewound && row.called_after === this.#delivered && isFree(row));
    return calledHere ?? rows.find((row) => isDisplaced(row, notes) && isFree(row) && hasValues(row, notes));
  }

  /**
   * A call does not take a rejected result, an outdated record, or the record of a kept effect with other values. It gets a record
   * of its own.
   */
  #passesOver(id: string, notes: Notes): boolean {
    const row = this.journal.rows.get(id);
    if (this.#claimed.has(id) || row?.notes?.rejected) return true;
    if (row === undefined) return false;
    const isInUse = row.order !== undefined && this.#actedOn.has(row.order);
    if (!isInUse && isOutdated(row, { calledAfter: this.#delivered, notes })) {
      this.#retire(row);
      return true;
    }
    return isDisplaced(row, notes) && !hasValues(row, notes);
  }

  /** Leaves an outdated record out of the replay. That is impossible if later records may depend on its outcome. */
  #retire(row: Row): void {
    this.#claimed.add(idOf(row));
    if (!hasSuccessor(row, this.journal.rows.values())) return;
    const problem = `${titleOf(row)} may depend on the task's old data, and later calls were recorded after it`;
    const remedy =
      "Retry the task from that step. In new tasks, a match value keeps the outcome for as long as that value is unchanged";
    this.refuse(refusal("step_changed", `${problem}. ${remedy}`));
  }

  #noteOutcome(effect: Call, isUnknown: boolean): void {
    for (const doubt of doubtsOf(effect)) {
      this.unknownEffects.delete(doubt);
      if (isUnknown) this.unknownEffects.set(doubt, effect);
    }
  }

  #claim(call: Call): void {
    const { entry } = call;
    const row = this.journal.rows.get(call.id);
    this.#claimed.add(call.id);
    this.keptEffects.claim(call.id);
    // A retry of the task has reset this row (`reopened`), so its call may come at a different point than the recorded one.
    const isReopened = row?.reopened && (row.order === undefined || row.called_after !== entry.called_after);
    if (row === undefined || isReopened || row.status === "open" || row.status === "begun") this.#unstarted.add(call);
    if (row === undefined || (row.reopened && row.order === undefined)) return;
    const { fingerprint, data_version } = row.notes ?? {};
    if (row.kind !== entry.kind || (!isReopened && row.called_after !== entry.called_after)) {
      this.#diverge(`${titleOf(entry)} was called at another point than in the recorded attempt`);
    } else if (entry.notes.fingerprint !== fingerprint) {
      const remedy = `Get varying values from a step, or ${row.kind === "effect" ? "submit a new task" : "retry the task from that step"}`;
      this.refuse(
        refusal("step_changed", `${titleOf(entry)} was called with other values than in the recorded attempt. ${remedy}`),
      );
    } else if (entry.notes.data_version !== data_version && fingerprint === undefined && row.kind === "step") {
      this.refuse(
        refusal("step_changed", `${titleOf(entry)} may depend on the task's old data. Pass match, or retry from that step`),
      );
    }
  }

  #diverge(what: string): void {
    this.refuse(refusal("replay_diverged", `${what}. Base decisions only on the task's data and on durable calls`));
  }

  #remove(call: Call): void {
    this.#pending.delete(call.id);
    this.#unstarted.delete(call);
    this.#sleeps.delete(call);
    if (call.entry.kind === "effect") this.#pendingEffects.delete(groupOf(call));
    call.forget?.();
  }

  #withdraw(call: Call, reason: unknown): void {
    const row = this.journal.rows.get(call.id);
    const isStarted = !this.#unstarted.has(call) || row !== undefined;
    this.#remove(call);
    if (call.entry.kind === "effect" && isStarted) this.#noteOutcome(call, true);
    call.entry.notes.aborted = true;
    for (const stream of call.openStreams ?? []) this.#chargeStopped(stream);
    const mark = { status: "cancel", cancelled_after: this.#delivered, cancel_child: true } as const;
    if (call.blocked?.question) void this.journal.write({ ...call.blocked.question, ...mark });
    if (isStarted && row?.cancelled_after === undefined) {
      const notes = { ...row?.notes, ...call.entry.notes };
      void this.journal.write({ ...call.entry, notes, ...mark, cost: call.takeCost?.() });
    }
    if (Object(reason) === reason) this.withdrawals.add(reason as object);
    call.controller?.abort(reason);
    call.reject(reason);
  }

  /** Charges a stream before its call is marked as cancelled, because the mark charges every open reservation its estimate. */
  #chargeStopped({ step, cost }: OpenStream): void {
    const { name, key, n } = step.call.entry;
    if (step.round === undefined) addTo(step.cost, cost());
    else void this.journal.write({ name, key, n, status: "abandoned", round: step.round, cost: cost(), notes: step.costNotes });
  }

  // ---- called by the agent ----

  /** Postpones a call until `until.isOver()` is true. The task can be suspended in the meantime. */
  block(call: Call, until: NonNullable<Call["blocked"]>): void {
    call.blocked = until;
    if (this.#pending.has(call.id)) this.#unstarted.add(call);
  }

  /** Prepares a suspended run for the task's next attempt. Returns false if the function must be replayed instead. */
  async moveTo(attempt: Attempt): Promise<boolean> {
    if (attempt.assignment.attempt !== this.attempt.assignment.attempt + 1) return false;
    this.attempt = attempt;
    return this.journal.moveTo(attempt);
  }

  /** Runs the function until it finishes or has to wait. */
  async drive(): Promise<Ending> {
    try {
      return await this.#drive();
    } finally {
      if (this.#finish !== undefined) this.#ended.resolve();
    }
  }

  async #drive(): Promise<Ending> {
    const { attempt, journal } = this;
    if (this.#main !== undefined) await this.#begin(this.#main);
    for (;;) {
      // If the attempt is lost while the task function is running code outside any durable call, track that code. The agent must
      // not confirm that the attempt has stopped until it ends.
      const isRunning = (): boolean =>
        this.#pending.size + this.#locals.length === 0 && this.#hasBegun && this.#finish === undefined;
      if (attempt.signal.aborted && isRunning()) attempt.track(this.#halted.promise);
      attempt.signal.throwIfAborted();
      const ending = this.#refusal ?? this.#finish;
      const advancing = ending === undefined ? this.#advance() : undefined;
      if (advancing !== undefined) {
        await advancing;
        continue;
      }
      if (ending === undefined || !("error" in ending)) this.#startNewWork();
      const isWorking = journal.isBusy || this.working > 0;
      if (ending === undefined && this.#refusal === undefined) {
        const suspend = await this.#rest(isWorking);
        if (suspend !== undefined) return { suspend };
      } else if (isWorking) await attempt.wait();
      else if (this.#refusal !== undefined) return this.#refusal;
      else if (ending !== undefined) return "error" in ending ? this.#fail(ending.error) : ending;
    }
  }

  #begin(main: () => unknown): Promise<void> {
    this.#main = undefined;
    const { page, rows } = this.journal;
    for (const group of (page.notes.unknown_effects ?? []) as string[]) this.unknownEffects.set(group, undefined);
    this.keptEffects.load(this.journal);
    const inOrder = [...rows.values()].sort((one, other) => one.n - other.n);
    this.#byGist = Map.groupBy(inOrder, (row) => row.notes?.gist);
    const effects = inOrder.filter((row) => row.kind === "effect" && row.notes?.fingerprint !== undefined);
    if (effects.some((row) => row.rewound || row.reopened || row.notes?.moved)) {
      this.#effectsByValues = Map.groupBy(effects, (row) => idOf({ ...row, n: 0 }) + row.notes?.fingerprint);
    }
    const current = inOrder.filter((row) => !hasOldData(row, page.data_version));
    this.#actedOn = new Set(current.map((row) => row.called_after));
    this.#actedUntil = Math.max(0, ...[...rows.values()].map((row) => lastTurnOf(row)));
    this.#inheritedUntil = this.journal.outcomes.at(-1)?.order ?? 0;
    this.#seenUntil = Math.max(Number(page.notes.seen_until ?? -1), rows.size > 0 ? this.#actedUntil : -1);
    return this.#activate(async () => {
      this.#hasBegun = true;
      const finish = await (async () => ({ result: await main() }))().catch((error: unknown) => ({ error }));
      this.#finish ??= finish;
      this.#halted.resolve();
      this.attempt.wake();
    });
  }

  /**
   * Runs one activation, which is `action` and all the microtasks that it causes. Two `setImmediate` callbacks mark its start and
   * end. Because they are queued together, Node.js runs all microtasks between them, but no timers or I/O callbacks.
   */
  #activate(action: () => void): Promise<void> {
    return new Promise((done) => {
      setImmediate(() => {
        this.#isActive = true;
        if (!this.attempt.signal.aborted) scope.run({ run: this }, action);
      });
      setImmediate(() => {
        this.#isActive = false;
        done();
      });
    });
  }

  /** Settles a promise that the function awaits. If the attempt is lost before that activation, the function is stuck there. */
  async #resume(settle: () => void): Promise<void> {
    let isSettled = false;
    await this.#activate(() => {
      isSettled = true;
      settle();
    });
    if (!isSettled) this.#halted.resolve();
  }

  /** Delivers the next outcome or the cancellation to the task function. Returns `undefined` if there is nothing to deliver. */
  #advance(): Promise<unknown> | undefined {
    const { journal, attempt } = this;
    const [local] = this.#locals;
    if (local?.settle !== undefined) this.#locals.shift();
    if (local !== undefined) return local.settle === undefined ? attempt.wait() : this.#resume(local.settle);
    for (let next = journal.outcomes[this.#cursor]; next !== undefined; next = journal.outcomes[++this.#cursor]) {
      const [row, call] = [journal.rows.get(next.id), this.#pending.get(next.id)];
      if (row?.order !== next.order) continue;
      if (call === undefined && !this.#claimed.has(next.id) && !row.reopened && !row.notes?.optional) {
        this.#diverge(`the replay did not reach ${titleOf(row)}`);
        return Promise.resolve();
      }
      if (call === undefined || row.cancelled_after !== undefined || row.called_after !== call.entry.called_after) continue;
      // Skip the error of a child that was cancelled together with this task, so that the function gets `TaskCancelled`.
      if (attempt.isCancelled && row.kind === "child" && row.error?.code === "cancelled" && next.order > this.#actedUntil)
        continue;
      return this.#putSleepFirst(row) ?? this.#load(call, row) ?? this.#deliver(call, row, next.order);
    }
    if (!attempt.isCancelled || this.cancellation.signal.aborted) return undefined;
    if (journal.isBusy) return attempt.wait();
    const waitMs = this.#waitForEffectsMs();
    if (waitMs > 0) return attempt.wait(waitMs);
    this.#checkCaughtUp();
    return this.#refusal !== undefined ? Promise.resolve() : this.#activate(() => this.#cancel());
  }

  #waitForEffectsMs(): number {
    const isRunningEffect = (call: Call): boolean =>
      !this.#unstarted.has(call) && this.journal.rows.get(call.id)?.status === "begun";
    if (!this.finishesEffects || ![...this.#pending.values()].some(isRunningEffect)) return 0;
    this.#cancelDeadlineMs ??= performance.now() + FINISH_EFFECTS_MS;
    return this.#cancelDeadlineMs - performance.now();
  }

  #cancel(): void {
    const reason = new TaskCancelled();
    for (const call of [...this.#pending.values()]) if (this.#pending.has(call.id)) this.#withdraw(call, reason);
    this.cancellation.abort(reason);
  }

  /** Reads a result that the row does not hold whole. No outcome is delivered meanwhile, and an error fails the attempt. */
  #load(call: Call, row: Row): Promise<void> | undefined {
    if (call.loaded !== undefined) return undefined;
    const haveItemsEnded = row.map_size !== undefined && (row.error === undefined || row.error.code === "items_failed");
    let reading: Promise<unknown> | undefined;
    if (haveItemsEnded) reading = call.hints.readMap?.(row);
    else if (row.has_links) reading = wholeResult(this.attempt, String(row.child_id));
    return reading?.then(
      (value) => {
        call.loaded = { value };
      },
      (error: unknown) => this.refuse(error instanceof ProblemError ? refusal(error.code, error.problem.detail) : error),
    );
  }

  #deliver(call: Call, row: Row, order: number): Promise<void> {
    const { error, notes } = row;
    const result = notes?.packed ? unpack(row.result) : row.result;
    this.#noteUnrecordedSteps();
    this.#cursor++;
    this.#delivered = order;
    this.#remove(call);
    row.result = undefined; // Free the result, because the journal never delivers it again.
    if (row.kind === "effect") {
      this.#noteOutcome(call, error !== undefined && notes?.failure !== "known");
      this.keptEffects.settle(row);
    }
    return this.#resume(() => {
      if (call.loaded !== undefined) call.resolve(call.loaded.value);
      else if (error) call.reject(thrownFor(error));
      else call.resolve(notes?.is_undefined ? undefined : result);
    });
  }

  /** A step has no record while it runs, so a replay cannot tell whether an earlier attempt has started it. */
  #noteUnrecordedSteps(): void {
    const isUnrecordedStep = (call: Call): boolean => call.entry.kind === "step" && this.#unstarted.has(call);
    const isInherited = this.#delivered <= this.#inheritedUntil;
    if (isInherited && this.#callsSinceDelivery.some(isUnrecordedStep)) this.#mayHaveActedUntil = this.#delivered;
    this.#callsSinceDelivery = [];
  }

  #firstSleep(): { call: Call; untilUs: number } | undefined {
    let first: { call: Call; untilUs: number } | undefined;
    for (const call of this.#sleeps) {
      const row = this.journal.rows.get(call.id);
      const untilUs = row?.status === "sleeping" && row.cancelled_after === undefined ? row.until_cluster_us : undefined;
      if (untilUs !== undefined && untilUs < (first?.untilUs ?? Infinity)) first = { call, untilUs };
    }
    return first;
  }

  #endSleep({ entry }: Call): Promise<void> {
    return this.journal.write({ ...entry, notes: { ...entry.notes, is_undefined: true }, status: "completed", value: null });
  }

  /**
   * Completes a sleep before `row` is delivered, if the sleep was due before `row`'s outcome arrived. For example, a question's
   * timeout may pass and its answer then arrive, all while the task is suspended. The task must see the timeout first.
   */
  #putSleepFirst(row: Row): Promise<unknown> | undefined {
    const { journal } = this;
    const isLate = (one: Row | undefined, untilUs: number): boolean => (one?.arrived_cluster_us ?? 0) > untilUs;
    const sleep = row.arrived_cluster_us && !row.reopened && (row.order ?? 0) > this.#actedUntil ? this.#firstSleep() : undefined;
    if (sleep === undefined || !isLate(row, sleep.untilUs)) return undefined;
    if (journal.isBusy) return this.attempt.wait();
    void this.#endSleep(sleep.call);
    for (const { id, order } of journal.outcomes.slice(this.#cursor)) {
      const late = journal.rows.get(id);
      if (late?.order === order && isLate(late, sleep.untilUs))
        void journal.write({ name: late.name, key: late.key, n: late.n, status: "defer" });
    }
    return this.attempt.wait();
  }

  #checkCaughtUp(): void {
    if (this.#seenUntil < 0) return;
    this.#seenUntil = -1;
    for (const [id, row] of this.journal.rows) {
      if (row.notes?.optional) continue;
      if (!this.#claimed.has(id) && !row.reopened) this.#diverge(`the replay did not reach ${titleOf(row)}`);
      const isStillPending = row.cancelled_after !== undefined && this.#pending.has(id) && !this.attempt.isCancelled;
      if (isStillPending) this.#diverge(`the replay did not abort ${titleOf(row)}`);
    }
  }

  #startNewWork(): void {
    this.#checkCaughtUp();
    for (const call of this.#unstarted) {
      const { entry } = call;
      // After the function has returned, still start the steps and effects that it did not await, but no other calls.
      const isWanted = this.#finish === undefined || entry.kind === "step" || entry.kind === "effect";
      if (!isWanted || call.blocked?.isOver() === false) continue;
      if (this.journal.isFull) this.refuse(refusal("tenant_bytes", "the tenant has no room for more steps. Raise its max_bytes"));
      if (this.#refusal !== undefined) return;
      this.#unstarted.delete(call);
      const row = this.journal.rows.get(call.id);
      // The call already has a result from before the task was retried. Do not run the call again, but move its record to the end
      // of the journal.
      if (row?.order !== undefined) void this.journal.write({ ...entry, notes: row.notes, status: "reopen" });
      else call.start(call);
    }
  }

  /**
   * If the task can be suspended, returns the conditions for resuming it. Otherwise, ends a sleep that is due or waits for a
   * change, and returns `undefined`.
   */
  async #rest(isWorking: boolean): Promise<Partial<wire.AwaitBody> | undefined> {
    const { journal, attempt } = this;
    const sleep = journal.isBusy ? undefined : this.#firstSleep();
    const leftMs = sleep === undefined ? Infinity : (sleep.untilUs - journal.clusterUs) / 1000;
    if (sleep !== undefined && leftMs <= 0) void this.#endSleep(sleep.call);
    else if (isWorking || this.#pending.size === 0 || leftMs < attempt.clock.suspendsFromMs || attempt.isCancelled) {
      const hasTimedOut = await attempt.wait(Math.min(leftMs, POLL_MS));
      if (hasTimedOut && leftMs > POLL_MS && this.#pending.size > this.working + this.#sleeps.size) journal.refresh();
    } else {
      const calls = [...this.#pending.values()];
      const awaitsChild = calls.some(({ id, entry }) => entry.kind === "child" && journal.rows.has(id));
      const timesUs = [sleep?.untilUs, journal.resumeAtUs].filter((time) => time !== undefined);
      return {
        calls_ended: awaitsChild ? journal.page.calls_ended + 1 : 0,
        until_cluster_us: timesUs.length > 0 ? Math.min(...timesUs) : 0,
        // Sending `seen_number` also asks the cluster for a last attempt in which to clean up if the task is cancelled. Omit it
        // while the journal is empty, because there is nothing to clean up.
        seen_number: journal.rows.size > 0 ? journal.page.last_number : undefined,
        notes: { ...journal.page.notes, seen_until: this.#delivered },
        needs: calls.find((call) => call.blocked?.needs)?.blocked?.needs,
      };
    }
    return undefined;
  }

  /**
   * Handles an error from the task function. Removes retryable step errors from the journal, so that the next attempt runs those
   * steps again. An error stays if the function made another durable call after receiving it.
   */
  async #fail(error: unknown): Promise<Finish> {
    const { journal, attempt } = this;
    if (journal.rows.size === 0 || attempt.isCancelled || this.#cursor < this.#outcomesUntil(this.#actedUntil)) return { error };
    const rows = [...journal.rows.values()];
    const recordedCalls = rows.map((row) => (row.reopened && row.order === undefined ? 0 : (row.called_after ?? 0)));
    const calledUntil = Math.max(this.#mayHaveActedUntil, ...recordedCalls);
    const failed = rows.filter(
      (row) => row.error && isRetryable(row.error) && (row.order ?? 0) > calledUntil && row.kind !== "child",
    );
    await this.#reject(error, calledUntil);
    // If no step will run again, do not retry the task for a `StepError`, because each replay would throw the same error.
    if (failed.length === 0) return { error, isFinal: error instanceof StepError };
    await journal.read();
    // Keep the errors in the journal after the last attempt, so that people can read them. A manual retry removes them.
    if (journal.page.failures + 1 >= journal.page.max_attempts) return { error };
    const first = Math.min(...failed.map((row) => row.order ?? 0));
    const withdrawn = rows.filter((row) => (row.cancelled_after ?? -1) >= first);
    for (const { name, key, n } of new Set([...failed, ...withdrawn])) void journal.write({ name, key, n, status: "reopen" });
    while (journal.isBusy && !attempt.signal.aborted) await attempt.wait();
    return { error };
  }

  /** Marks the results that the error has shown to be useless, unless a later call may depend on them. */
  async #reject(error: unknown, calledUntil: number): Promise<void> {
    for (const { id, entry, hints } of this.#rejectable) {
      const row = this.journal.rows.get(id);
      if (row?.status !== "completed" || (row.order ?? 0) <= calledUntil || !hints.isRejectedBy?.(error)) continue;
      await this.attempt.unlessStopped(
        this.journal.write({ ...entry, notes: { ...row.notes, rejected: true }, status: "reopen" }),
      );
    }
  }

  #outcomesUntil(order: number): number {
    return this.journal.outcomes.findLastIndex((outcome) => outcome.order <= order) + 1;
  }
}

/** Returns whether the row is a kept effect whose place among the calls may now belong to another call. */
function isDisplaced(row: Row, { data_version }: Notes): boolean {
  const isReopenedForNewData = row.reopened === true && hasOldData(row, data_version);
  return isKept(row, data_version) && (row.rewound === true || isRolledBack(row) || isReopenedForNewData);
}

/** The `match` of a tool is the id of its call, which a model may use again for other inputs. Its digest then differs. */
function hasValues(row: Row, notes: Notes): boolean {
  const { fingerprint, digest = notes.digest } = row.notes ?? {};
  return fingerprint === notes.fingerprint && digest === notes.digest;
}

function lastTurnOf(row: Row): number {
  return row.reopened && row.order === undefined ? 0 : Math.max(row.called_after ?? 0, row.cancelled_after ?? 0);
}
