// Runs the task function of one attempt, and reports how it has ended.

import { exchange, load } from "../blobs.ts";
import { shared } from "../copies.ts";
import { parse, type TaskDefinition } from "../definitions.ts";
import { ProblemError } from "../errors.ts";
import { isRecord, type Raw } from "../json.ts";
import { stateUsers } from "../link.ts";
import { asRefusal, scope } from "../replay/call.ts";
import { describe, refusal, TaskFailed } from "../replay/failures.ts";
import { type Ending, Run } from "../replay/run.ts";
import type * as wire from "../wire.ts";
import { withArraysUnpacked } from "./arrays.ts";
import type { Attempt } from "./attempt.ts";
import { Context } from "./context.ts";
import { encodeResult } from "./result.ts";
import { SessionChanges } from "./session.ts";
import type { Settings } from "./settings.ts";
import { AttemptSpans, inTrace } from "./spans.ts";
import { warn } from "./warnings.ts";
import { wholeResult } from "./whole-results.ts";

/** The delay before an attempt's start is reported. A task that finishes sooner reports only its result. */
const REPORT_START_MS = 50;
const CHILD_POLL_MS = 200;
/** The maximum number of effects with unknown outcomes that are remembered across `ctx.restart`. */
const UNKNOWN_EFFECTS_MAX = 400;

export interface Handler {
  definition: TaskDefinition;
  work(ctx: Context, data: unknown): unknown;
  defaults: wire.TypeDefaults;
}

/** The handlers of each `Agent`, which a test environment takes over. */
export const handlersByAgent = shared("handlers", () => new WeakMap<object, ReadonlyMap<string, Handler>>());

type RunnerSettings = Pick<Settings, "version" | "versionWaitMs" | "keptMax">;

/** A task function that has been called. `lost` aborts if its attempt is taken away. */
interface Invocation {
  run: Run;
  changes: SessionChanges;
  lost: AbortController;
}

export class Runner {
  readonly #settings: RunnerSettings;
  readonly #handlers: ReadonlyMap<string, Handler>;
  /** Suspended functions. Their promises are still pending, so they can continue if their task comes back to this agent. */
  readonly #kept = new Map<string, Invocation>();

  constructor(settings: RunnerSettings, handlers: ReadonlyMap<string, Handler>) {
    this.#settings = settings;
    this.#handlers = handlers;
  }

  /** Runs an attempt and reports how it has ended. `line` is the assignment's JSON. This method never throws. */
  async run(attempt: Attempt, line: string): Promise<void> {
    const timer = setTimeout(() => void attempt.reportStart(), REPORT_START_MS);
    try {
      attempt.spans = AttemptSpans.start(attempt.assignment);
      const handler = this.#handlers.get(attempt.assignment.task_type);
      if (handler === undefined) throw new TaskFailed("unknown_task_type", "the agent has no function for this type");
      if (attempt.assignment.confirm_start) await attempt.mayWork(attempt.signal);
      await loadValues(attempt, line);
      let invocation = await this.#resume(attempt);
      for (;;) {
        invocation ??= await invoke(attempt, handler, this.#settings.version);
        const ending = await drive(attempt, invocation);
        if (!("restart" in ending)) {
          clearTimeout(timer);
          await attempt.closeOutput();
          attempt.isEnding = true;
          return await this.#end(attempt, handler, invocation, ending);
        }
        await forget(invocation.run, ending.restart);
        invocation = undefined;
      }
    } catch (thrown) {
      const error = attempt.signal.aborted ? attempt.signal.reason : thrown;
      if (error instanceof Lost || isStale(error)) return;
      const failure = error instanceof ProblemError ? refusal(error.code, error.problem.detail) : asRefusal(error);
      await fail(attempt, failure).catch(() => {});
    } finally {
      clearTimeout(timer);
      attempt.spans?.end();
    }
  }

  async #resume(attempt: Attempt): Promise<Invocation | undefined> {
    const kept = this.#kept.get(attempt.held.task_id);
    this.#kept.delete(attempt.held.task_id);
    if (kept === undefined) return undefined;
    const { progress } = kept.run.attempt.updates;
    if (!(await kept.run.moveTo(attempt))) return undefined;
    // The cluster resets the progress for each attempt. A replay would report it again, but this function is not replayed.
    if (progress !== undefined) attempt.updates.setProgress(progress);
    return kept;
  }

  async #end(
    attempt: Attempt,
    handler: Handler,
    invocation: Invocation,
    ending: Exclude<Ending, { restart: Raw }>,
  ): Promise<void> {
    const { version, versionWaitMs, keptMax } = this.#settings;
    const { cost, held, assignment } = attempt;
    if ("suspend" in ending) {
      this.#kept.set(held.task_id, invocation);
      for (const oldest of this.#kept.keys()) if (this.#kept.size <= keptMax || !this.#kept.delete(oldest)) break;
      await attempt.request("POST", "/steps/await", { ...ending.suspend, cost });
    } else if ("error" in ending) {
      const { code, message } = describe(ending.error);
      const { page } = invocation.run.journal;
      // If this version of the code cannot replay the journal, return the task to the cluster instead of failing it. No new step
      // has run, so an agent with another version can still finish the task.
      const differs = invocation.run.isRefused && (code === "replay_diverged" || code === "step_changed");
      if (!differs || version === undefined || page.version === version) return fail(attempt, ending.error, ending.isFinal);
      await attempt.request("POST", "/steps/await", {
        seen_number: page.last_number,
        hand_back: { code, message, wait_ms: versionWaitMs },
      });
    } else {
      const invalid = (issues: string): never => {
        throw refusal("invalid_result", `the result does not match its schema: ${issues}`);
      };
      const value = await parse(handler.definition.result, ending.result, invalid);
      const { json, warning } = encodeResult(value, attempt.link.blobField);
      if (warning !== undefined) invocation.run.warningsAtEnd.set(warning, { code: "value_changed", message: warning });
      const result = await attempt.fit(json);
      attempt.spans?.complete();
      await warn(invocation.run, [...invocation.run.warningsAtEnd.values()]);
      const isChanged = invocation.changes.isChanged && assignment.session !== undefined;
      const session = isChanged ? await invocation.changes.toWire((json, bytesMax) => attempt.fit(json, bytesMax)) : undefined;
      const { quality } = invocation.run;
      await attempt.reportEnd(
        { ...held, status: "completed", result, cost, session, quality },
        result.text.length + (session ? 64 << 10 : 0),
      );
    }
  }
}

/** The reason with which an attempt stops when it no longer belongs to this agent. */
export class Lost extends Error {
  override name = "AbortError";
}

function isStale(error: unknown): boolean {
  return error instanceof ProblemError && ["stale_epoch", "stale_agent", "unknown_agent"].includes(error.code);
}

/** Downloads the parts of the assignment that were too large for it. */
async function loadValues(attempt: Attempt, line: string): Promise<void> {
  const { link, call } = attempt;
  if (line.includes(link.blobField)) {
    attempt.assignment = ((await attempt.persist(() => load(link, call, line))) as { assign: wire.Assignment }).assign;
  }
  const inputs: [string, unknown][] = [];
  for (const [name, input] of Object.entries(attempt.assignment.inputs)) {
    const { href, task_id, result = null } = isRecord(input) ? input : {};
    inputs.push([name, href === undefined ? result : await readInput(attempt, String(task_id))]);
  }
  attempt.assignment.inputs = Object.fromEntries(inputs);
}

stateUsers.push(() => {
  const attempt = scope.getStore()?.run.attempt;
  return attempt?.assignment.may_be_reused ? attempt.held.task_id : undefined;
});

function readInput(attempt: Attempt, taskId: string): Promise<unknown> {
  if (attempt.channel.hasResultParts) return wholeResult(attempt, taskId);
  // The header permits a token that is limited to certain task types to read this result.
  const headers = { "Taskquorum-Input-Of": attempt.held.task_id };
  const request = { method: "GET", path: `/tasks/${taskId}/result`, headers };
  return attempt.persist(() => exchange(attempt.link, attempt.call, request));
}

async function invoke(attempt: Attempt, { definition, work }: Handler, version: string | undefined): Promise<Invocation> {
  const invalid = (issues: string): never => {
    throw refusal("invalid_data", `the task's data does not match its schema: ${issues}`);
  };
  // Give the function a copy of the task's data. The function may change it, and must get the original again after `ctx.restart`.
  const { task_data, has_steps } = attempt.assignment;
  const data = await parse(definition.data, withArraysUnpacked(copyOf(task_data)), invalid);
  const [changes, lost] = [new SessionChanges(), new AbortController()];
  const run = new Run(attempt, (own) => inTrace(own, () => work(new Context(own, changes, lost.signal, version), data)));
  run.cancellation.signal.addEventListener("abort", () => lost.abort(run.cancellation.signal.reason));
  if (has_steps) await run.journal.read();
  return { run, changes, lost };
}

function copyOf(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(copyOf);
  const isPlain = isRecord(value) && Object.getPrototypeOf(value) === Object.prototype;
  return isPlain ? Object.fromEntries(Object.entries(value).map(([name, part]) => [name, copyOf(part)])) : value;
}

async function drive(attempt: Attempt, { run, lost }: Invocation): Promise<Ending> {
  const { journal } = run;
  const restarts = journal.page.notes.restarts;
  if (restarts !== undefined) attempt.output.prefix = `${restarts}:`;
  attempt.onNotice = (lastNumber) => lastNumber > journal.page.last_number && journal.refresh();
  // Abort inside the task's scope, so that an error in an abort listener fails only the task and not the process.
  const unlink = attempt.whenStopped((reason) => scope.run({ run }, () => lost.abort(reason)));
  try {
    return await run.drive();
  } finally {
    unlink();
    attempt.onNotice = undefined;
  }
}

/** Replaces the journal with a checkpoint. */
async function forget(run: Run, json: Raw): Promise<void> {
  const { attempt, journal, unknownEffects, keptEffects } = run;
  // Wait for all child tasks to end. Even a child whose call was aborted may still be stopping.
  while ([...journal.rows.values()].some(({ status }) => status === "called")) {
    await attempt.wait(CHILD_POLL_MS);
    await journal.read();
  }
  const { generation, notes } = journal.page;
  const keptNotes = keptEffects.forRestart({
    restarts: Number(notes.restarts ?? 0) + 1,
    unknown_effects: [...unknownEffects.keys()].slice(-UNKNOWN_EFFECTS_MAX),
  });
  const body = { generation, checkpoint: await attempt.fit(json.text), notes: keptNotes };
  await attempt.request("POST", "/steps/forget", body);
  attempt.assignment = { ...attempt.assignment, has_steps: true, checkpoint: await load(attempt.link, attempt.call, json.text) };
}

async function fail(attempt: Attempt, thrown: unknown, isFinal = false): Promise<void> {
  const { code, message, retryable, traceback } = describe(thrown);
  const retry_after_ms = thrown instanceof TaskFailed && thrown.retryAfterMs ? Math.ceil(thrown.retryAfterMs) : undefined;
  const { task_type, task_id } = attempt.assignment;
  if (!attempt.isCancelled) console.error(`taskquorum: ${task_type} ${task_id} has failed with ${code}: ${traceback ?? message}`);
  const error = { code, message, retryable: retryable && !isFinal, retry_after_ms };
  attempt.spans?.fail(message);
  if (traceback !== undefined) attempt.updates.log(traceback, "error");
  await attempt.updates.close();
  await attempt.reportEnd({ ...attempt.held, status: "failed", error, cost: attempt.cost }, 4_000);
}
