// Runs the function of a step or an effect, with its reservation, retries and timeout, and records the outcome.

import { ProblemError } from "../errors.ts";
import { isRecord } from "../json.ts";
import { sleep } from "../link.ts";
import type * as wire from "../wire.ts";
import { type Amounts, addTo, asRefusal, type Call, type CallOptions, type Execution, scope, titleOf } from "./call.ts";
import { decide, noteRunning, outlastAbandoned, type Verify } from "./effects.ts";
import { describe, isVerdict, recordOf, refusal, TaskFailed } from "./failures.ts";
import { type Identity, idOf, type Write } from "./journal.ts";
import type { Run } from "./run.ts";
import { hasDate, packDates } from "./values.ts";

const QUOTA_WAIT_MS = 5_000;
const BACKOFF_MAX_MS = 60_000;
/** A nested step cannot suspend the task, so it polls for budget. These are the interval and the maximum number of polls. */
const [NESTED_POLL_MS, NESTED_POLLS_MAX] = [200, 600];

export interface Step {
  /** Aborts when the step times out or is cancelled, or when the agent loses the task. Pass it on to `fetch`. */
  signal: AbortSignal;
}
export type StepFunction<T> = (step: Step) => T | PromiseLike<T>;

export interface WorkOptions extends CallOptions {
  /** The time limit of one call of the function. */
  timeoutMs?: number;
  /** The quota that the call waits for. */
  quota?: string;
  /** The amounts to reserve in the budget and the quota. They are charged unless the function calls `ctx.addCost`. */
  estimate?: Amounts;
}

export interface StepOptions extends WorkOptions {
  /** The maximum number of times that the function is called before the step fails. The default is 1. */
  attempts?: number;
  /** The pause before the second call, which doubles each time. The default is 1,000. */
  backoffMs?: number;
}

export interface EffectOptions<T> extends WorkOptions {
  /**
   * Checks whether an earlier call of the effect has happened. Return that call's result if it has, `false` if it has not, or
   * `undefined` to ask a person.
   */
  verify?: Verify<T>;
}

class NoBudget extends Error {}

/** Starts a call's work. It never throws. */
export async function startWork(run: Run, call: Call, work: StepFunction<unknown>, given: StepOptions & EffectOptions<unknown>) {
  const { attempt, journal } = run;
  if (attempt.isCancelled) journal.overdraft.allowSaving();
  const options = journal.overdraft.stopsSteps ? { ...given, estimate: given.estimate ?? {} } : given;
  const { entry } = call;
  const controller = new AbortController();
  call.controller = controller;
  const isEffect = entry.kind === "effect";
  const unlink = attempt.whenStopped((reason) => scope.run({ run }, () => controller.abort(reason)));
  const cost: Amounts = {};
  run.working++;
  try {
    await outlastAbandoned(run, controller.signal);
    await attempt.mayWork(controller.signal);
    const settled = replacementOf(run, call) ?? (isEffect ? await decide(run, call, options.verify) : undefined);
    if (settled === "blocked") return;
    call.blocked = undefined;
    const outcome = settled ?? (await tryWork(run, call, work, options, cost));
    entry.notes.duration_ms = Date.now() - Number(entry.notes.start_ms);
    // An aborted call's outcome is not recorded, unless it is an effect that has returned a value and so has happened anyway.
    if (controller.signal.aborted && !(isEffect && "value" in outcome)) return;
    const fields = await recorded(run, call, outcome);
    void journal.write({ ...entry, ...fields, cost: take(cost), round: "round" in outcome ? outcome.round : undefined });
  } catch (error) {
    if (error instanceof NoBudget) {
      const { last_number } = journal.page;
      const isOver = (): boolean => run.attempt !== attempt || journal.page.last_number !== last_number;
      run.block(call, { isOver, needs: options.estimate });
    } else if (!controller.signal.aborted) run.refuse(error);
  } finally {
    attempt.addCost(cost); // If the step got no record, its cost is charged to the attempt.
    unlink();
    run.working--;
    attempt.wake();
  }
}

type Outcome = ({ value: unknown } | { error: unknown }) & { round?: number; hasStarted?: boolean };

/** Returns the result that an operator supplied for this call when they last retried or forked the task, if any. */
function replacementOf({ journal: { page } }: Run, call: Call): Outcome | undefined {
  const given = page.replacement;
  if (!isRecord(given) || given.generation !== page.generation - 2 || idOf(given as Identity) !== call.id) return undefined;
  call.entry.notes.replaced = true;
  return { value: given.result };
}

async function recorded({ attempt }: Run, { entry, isSecondTry }: Call, outcome: Outcome): Promise<Partial<Write>> {
  let failure = "error" in outcome ? outcome.error : undefined;
  if ("value" in outcome) {
    try {
      const { value } = outcome;
      const what = `the result of ${titleOf(entry)}`;
      const isPacked = hasDate(value);
      const [result, copy] = await attempt.store(isPacked ? packDates(value, what) : (value ?? null), what);
      entry.notes.packed = isPacked || undefined;
      entry.notes.is_undefined = value === undefined || undefined;
      return { status: "completed", result, value: copy, advances: !isSecondTry };
    } catch (error) {
      attempt.signal.throwIfAborted();
      failure = asRefusal(error);
    }
  } else if (entry.kind === "effect") {
    // The SDK can raise an error inside the function after the work is done, so its errors prove nothing once that has started.
    const isKnown = outcome.hasStarted ? isVerdict(failure) : failure instanceof TaskFailed && !failure.retryable;
    if (isKnown) entry.notes.failure = "known";
  }
  return { status: "failed", error: recordOf(failure), value: undefined };
}

/** Calls the function until it succeeds or has no tries left. `cost` gets the amounts that the final record must charge. */
async function tryWork(
  run: Run,
  call: Call,
  work: StepFunction<unknown>,
  given: StepOptions,
  cost: Amounts,
  outer?: Execution,
): Promise<Outcome> {
  const { attempt, journal } = run;
  const { entry } = call;
  const { name, key, n } = entry;
  const withdrawn = outer?.signal ?? call.controller?.signal ?? attempt.signal;
  const isEffect = entry.kind === "effect" && outer === undefined;
  let options = given;
  for (let tries = outer ? 1 : (call.tries ?? 1); ; tries++) {
    const reserves = options.quota !== undefined || options.estimate !== undefined;
    const round = reserves ? (call.rounds ?? 0) : undefined;
    if (round !== undefined) call.rounds = round + 1;
    const quota = options.quota ?? outer?.quota;
    const step: Execution = { call, signal: withdrawn, quota, round, cost: {}, isOver: false };
    let outcome: Outcome;
    // Start with an explicit cost of zero, because a unit without a reported cost is charged its estimate. A call that is aborted
    // before its function starts then costs nothing.
    for (const unit of Object.keys(options.estimate ?? {})) step.cost[unit] = 0;
    let hasStarted = false;
    // The zeros are kept after an abort, because the cluster may still grant the reservation that the call is waiting for.
    if (reserves && outer === undefined) call.takeCost = () => (hasStarted ? take(step.cost) : { ...step.cost });
    try {
      if (round !== undefined) await reserve(run, call, round, options, withdrawn, outer);
      if (isEffect) await begin(run, call);
      withdrawn.throwIfAborted();
      if (journal.rows.get(call.id)?.order !== undefined) throw alreadyRecorded(call);
      step.cost = {};
      hasStarted = true;
      outcome = { value: await invoke(run, step, (signal) => work({ signal }), options.timeoutMs, isEffect) };
      if (step.hidden) throw step.hidden.error;
    } catch (error) {
      if (error instanceof NoBudget && outer === undefined) {
        [call.tries, call.takeCost] = [tries, undefined];
        throw error;
      }
      if (step.hasEmitted && outer === undefined) attempt.output.discard(entry);
      outcome = step.hidden ?? { error };
    }
    step.isOver = true;
    step.prepaid = Object.fromEntries(Object.entries(options.estimate ?? {}).filter(([unit]) => !(unit in step.cost)));
    if (outer === undefined) call.takeCost = undefined;
    else outer.hasEmitted ||= step.hasEmitted;
    const error = "error" in outcome ? outcome.error : undefined;
    const isFinal = "value" in outcome || tries >= (options.attempts ?? 1) || withdrawn.aborted || !describe(error).retryable;
    const retry_after_ms = Math.ceil((error instanceof TaskFailed && error.retryAfterMs) || 0);
    // A try's outcome is not recorded if the step will be retried, is nested, or was aborted and is not a started effect.
    // Write an `abandoned` record instead, which charges the try's cost and releases its reservation.
    const isDropped = withdrawn.aborted && !(isEffect && hasStarted);
    const isAbandoned = reserves && (!isFinal || outer !== undefined || isDropped);
    if (isAbandoned)
      void journal.write({ name, key, n, status: "abandoned", round, cost: step.cost, notes: step.costNotes, retry_after_ms });
    else addTo(cost, step.cost);
    if (isFinal) return { ...outcome, round, hasStarted };
    const hasPaid = Object.values(step.cost).some((amount) => amount > 0);
    // The cluster then charges each further try, and stops them once a budget is overdrawn.
    if (hasPaid && outer === undefined && !attempt.isCancelled) options = { ...options, estimate: options.estimate ?? {} };
    entry.notes.retries = tries;
    const backoffMs = Math.min(BACKOFF_MAX_MS, (options.backoffMs ?? 1_000) * 2 ** (tries - 1));
    await attempt.clock.backOff(Math.max(retry_after_ms, backoffMs), withdrawn);
    await attempt.mayWork(withdrawn);
  }
}

/**
 * Ends a call that has got an outcome while it waited to start. That happens when an attempt is delivered again, and a record of
 * its first run arrives late. The task function receives that outcome and not this error, because an outcome is never replaced.
 */
function alreadyRecorded({ entry }: Call): TaskFailed {
  return refusal("wrong_state", `${titleOf(entry)} already has an outcome`);
}

/** Runs a step inside another step. The inner step has its own retries and reservations, but its outcome is not recorded. */
export async function runNested<T>(run: Run, outer: Execution, work: StepFunction<T>, options: StepOptions): Promise<T> {
  if (outer.isOver) throw refusal("not_durable", `a step was called from ${titleOf(outer.call.entry)}, which has already ended`);
  const outcome = await tryWork(run, outer.call, work, options, outer.cost, outer);
  if ("error" in outcome) throw outcome.error;
  return outcome.value as T;
}

function take(amounts: Amounts): Amounts {
  const taken = { ...amounts };
  for (const unit of Object.keys(amounts)) delete amounts[unit];
  return taken;
}

/** Records that an effect is about to run. */
async function begin({ journal, attempt }: Run, { id, entry }: Call): Promise<void> {
  entry.notes.tries = Number(journal.rows.get(id)?.notes?.tries ?? 0) + 1;
  await attempt.unlessStopped(journal.write({ ...entry, notes: { ...entry.notes }, status: "begun" }));
  await attempt.mayWork(attempt.signal);
}

/**
 * Calls the function of a step or an effect. For a step, the returned promise rejects as soon as the signal aborts. For an
 * effect, it still waits for the function, because the effect may yet happen.
 */
function invoke<T>(
  run: Run,
  step: Execution,
  work: (signal: AbortSignal) => T | PromiseLike<T>,
  timeoutMs?: number,
  isEffect = false,
): Promise<T> {
  const outer = step.signal;
  let end = (): void => {};
  if (timeoutMs !== undefined) {
    const limited = new AbortController();
    const expire = (): void =>
      limited.abort(new DOMException(`${titleOf(step.call.entry)} took more than ${timeoutMs} ms`, "TimeoutError"));
    const [timer, pass] = [
      setTimeout(() => scope.run({ run, step }, expire), Math.min(timeoutMs, 2 ** 31 - 1)),
      (): void => limited.abort(outer.reason),
    ];
    outer.addEventListener("abort", pass);
    step.signal = limited.signal;
    end = () => {
      clearTimeout(timer);
      outer.removeEventListener("abort", pass);
    };
  }
  const { signal } = step;
  return new Promise<T>((resolve, reject) => {
    const giveUp = (): void => reject(signal.reason);
    if (!isEffect) signal.addEventListener("abort", giveUp);
    const running = run.attempt.track(scope.run({ run, step }, async () => work(signal)));
    const ended = running.then(resolve, reject).then(() => signal.removeEventListener("abort", giveUp));
    if (isEffect) void ended.then(noteRunning(run, outer));
  }).finally(end);
}

/** Waits until the quota and the budget have room. */
async function reserve(
  run: Run,
  call: Call,
  round: number,
  options: WorkOptions,
  signal: AbortSignal,
  outer?: Execution,
): Promise<void> {
  const { attempt, journal } = run;
  const { quota, estimate } = options;
  const { name, key, n } = call.entry;
  const borrows = quota !== undefined && quota === outer?.quota;
  const body = { name, key, n, round, quota, estimate, borrows, generation: journal.page.generation };
  for (let polls = 0; ;) {
    // Wait for pending journal writes, because they may release the quota or budget that this call needs.
    while (journal.isBusy) await sleep(2, signal);
    let response: wire.StepsChanged;
    try {
      response = await attempt.request("POST", "/steps/begin", body, { wait_ms: QUOTA_WAIT_MS });
    } catch (error) {
      if (error instanceof ProblemError && error.code === "stale_epoch") attempt.stop(error);
      if (error instanceof ProblemError && error.code === "budget_exhausted") journal.overdraft.allowSaving();
      throw error instanceof ProblemError ? refusal(error.code, error.problem.detail) : error;
    }
    if (response.replayed) throw alreadyRecorded(call);
    if (response.held_back === null) return;
    if (response.held_back === "budget" && outer === undefined && !attempt.isCancelled) throw new NoBudget();
    if (response.held_back !== "quota" && ++polls > NESTED_POLLS_MAX) {
      throw refusal("budget_exhausted", `the budget has no room for a step inside ${titleOf(call.entry)}. Raise its limit`);
    }
    await sleep(response.held_back === "quota" ? response.wait_ms : NESTED_POLL_MS, signal);
  }
}
