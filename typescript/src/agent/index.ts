// The agent, which runs task functions durably. Unlike the client, it needs Node.js.

import { shared } from "../copies.ts";
import type { TaskDefinition } from "../definitions.ts";
import { Link } from "../link.ts";
import { scope } from "../replay/call.ts";
import { StepError, TaskCancelled } from "../replay/failures.ts";
import type * as wire from "../wire.ts";
import type { Context } from "./context.ts";
import { type Handler, handlersByAgent } from "./runner.ts";
import { type AgentOptions, type Settings, settle } from "./settings.ts";
import { Worker } from "./worker.ts";

export type { Amounts, CallOptions } from "../replay/call.ts";
export { GraphFailed, StepError, TaskCancelled, TaskFailed } from "../replay/failures.ts";
export type { EffectOptions, Step, StepOptions, WorkOptions } from "../replay/steps.ts";
export type { AskOptions, ChildOptions, Context } from "./context.ts";
export type { TurnSession } from "./session.ts";
export type { LogLevel } from "./updates.ts";
export type { AgentOptions };

/** How long `Link` retries one of the agent's requests. It is short because the agent has its own retry loops. */
const ROUND_MS = 5_000;

/** Runs the functions of task types, for the tasks that the cluster assigns to it. */
export class Agent {
  readonly #link: Link;
  readonly #settings: Settings;
  readonly #handlers = new Map<string, Handler>();
  #isServing = false;

  constructor(options: AgentOptions = {}) {
    const [connection, settings] = settle(options);
    this.#link = new Link({ ...connection, timeoutMs: ROUND_MS });
    this.#settings = settings;
    handlersByAgent.set(this, this.#handlers);
  }

  /** The id under which the agent registers. */
  get id(): string {
    return this.#settings.id;
  }

  /** Adds the function of a task type. `defaults` has the `retry` policy and the `run_ms` of tasks that have none of their own. */
  task<Data, Result, Parsed = Data, Returned = Result>(
    type: string | TaskDefinition<Data, Result, Parsed, Returned>,
    work: (ctx: Context, data: Parsed) => Returned | PromiseLike<Returned>,
    defaults: wire.TypeDefaults = {},
  ): this {
    const definition = typeof type === "string" ? { type } : type;
    const call = `agent.task(${JSON.stringify(definition?.type)})`;
    if (typeof work !== "function") throw new TypeError(`${call} needs a function as its second argument`);
    if (this.#isServing) throw new TypeError(`${call} was called after the agent had started. Add all tasks first`);
    if (this.#handlers.has(definition.type)) throw new TypeError(`${call} was called twice. Give each function its own type`);
    this.#handlers.set(definition.type, { definition, work, defaults });
    return this;
  }

  /** Works until SIGTERM or Ctrl-C, and then lets the running tasks finish. A second signal ends the process at once. */
  async run(): Promise<void> {
    const stop = new AbortController();
    const remove = (): unknown => process.off("SIGTERM", onSignal).off("SIGINT", onSignal);
    const onSignal = (): void => {
      remove();
      stop.abort();
    };
    process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
    await this.serve(stop.signal).finally(remove);
  }

  /** Like `run`, but works until `stop` aborts, and leaves the process's signals alone. */
  async serve(stop: AbortSignal): Promise<void> {
    if (this.#handlers.size === 0) throw new TypeError("the agent has no task. Add one with agent.task()");
    if (this.#isServing) throw new TypeError("the agent is already running");
    this.#isServing = true;
    // A second copy's listeners would look like the program's own, and no error would end the process any more.
    const listeners = shared("listeners", () => ({ onStrayError, onStrayRejection }));
    if (!process.listeners("uncaughtException").includes(listeners.onStrayError)) {
      process.on("uncaughtException", listeners.onStrayError).on("unhandledRejection", listeners.onStrayRejection);
    }
    try {
      await new Worker(this.#link, this.#settings, this.#handlers).serve(stop);
    } finally {
      this.#isServing = false;
    }
  }
}

/** Fails the task whose code has left an error unhandled. Returns false if the error is not from a task. */
function blame(error: unknown): boolean {
  const run = scope.getStore()?.run;
  if (run === undefined) return false;
  // Ignore errors from durable calls. The function may still await such a call later, and handle its error then.
  if (error instanceof StepError || error instanceof TaskCancelled || run.withdrawals.has(Object(error))) return true;
  if (run.attempt.signal.aborted) console.error(`taskquorum: an error after the end of task ${run.attempt.held.task_id}:`, error);
  run.refuse(error);
  return true;
}

/**
 * Handles an uncaught exception. An error from a task's code fails only that task. Any other error ends the process as usual,
 * unless the program has its own `uncaughtException` listener.
 */
function onStrayError(error: unknown): void {
  if (blame(error) || process.listenerCount("uncaughtException") > 1) return;
  console.error(error);
  process.exit(1);
}

function onStrayRejection(error: unknown): void {
  if (!blame(error) && process.listenerCount("unhandledRejection") === 1) throw error;
}
