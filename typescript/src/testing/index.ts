// Runs task functions in unit tests, with the real replay engine and without a server.

import type { Agent, Context } from "../agent/index.ts";
import { type Handler, handlersByAgent } from "../agent/runner.ts";
import { download, load, upload } from "../blobs.ts";
import { type TaskDefinition, type TaskType, typeOf } from "../definitions.ts";
import { encode, type StoredBlob } from "../json.ts";
import { type Amounts, addTo } from "../replay/call.ts";
import type * as wire from "../wire.ts";
import { SkippingClock } from "./clock.ts";
import { MemoryLink, type TestSession } from "./link.ts";
import { type Script, Simulation } from "./simulation.ts";
import type { MemoryTask } from "./task.ts";

export type { Script, TestSession };

const CALL = { name: "the test environment" };

/** The options of one run. */
export interface RunOptions extends Script {
  /** The name of the session of which the task is a turn. */
  session?: string;
  /** The value of `ctx.inputs`. */
  inputs?: Record<string, unknown>;
  /** The value of `ctx.dueAt`. */
  dueAt?: Date;
  /** The value of `ctx.devices`. Children have no devices. */
  devices?: readonly number[];
  /** The retry policy. The default is that of the task's type. */
  retry?: wire.RetryPolicy;
}

/** What a task has done in a test. */
export interface TestedTask<Result = unknown> {
  /** The task's id. */
  id: string;
  /** The task's type. */
  task_type: string;
  /** The task's data. */
  task_data: unknown;
  /** `input_required` means that an answer or a signal is missing, and `waiting` that a child is missing one. */
  status: "completed" | "failed" | "cancelled" | "input_required" | "waiting";
  /** The result, if the task has completed. */
  result?: Result;
  /** The value from `ctx.setQuality`, if the task has completed. */
  quality?: number;
  /** The last fraction from `ctx.progress`. */
  progress?: number;
  /** The last message from `ctx.progress`. */
  progress_message?: string;
  /** The error, if the task has failed. */
  error?: wire.FailureError;
  /** The number of attempts. Every wait ends one. */
  attempts: number;
  /** The open questions and waits for signals. */
  questions: wire.Question[];
  /** The entries of the journal, in the order in which they were first written. */
  steps: Pick<wire.StepShown, "kind" | "name" | "key" | "status">[];
  /** The cost that the task and its children have reported. */
  cost: Amounts;
  /** The text from `ctx.emit` and from streamed model calls. */
  text: string;
  /** The custom events from `ctx.emit`. */
  events: { kind: string; value: unknown }[];
  /** The lines of the task's log. */
  logs: string[];
  /** The task's warnings. */
  warnings: wire.TaskWarning[];
  /** The tasks that `ctx.call` has started. */
  children: TestedTask[];
}

/** Runs tasks in memory, one at a time. They share the environment's sessions, blobs and clock. */
export class TestEnvironment {
  readonly #handlers: Map<string, Handler>;
  readonly #link = new MemoryLink((...request) => this.#simulation?.serve(...request));
  readonly #clock = new SkippingClock(() => this.#simulation?.wake());
  #simulation: Simulation | undefined;

  /** Takes the task functions of an agent, which does not have to run. */
  constructor(agent?: Agent) {
    this.#handlers = new Map(agent && handlersByAgent.get(agent));
  }

  /** Adds or replaces the function of a task type, for example to stand in for a child that is written in Python. */
  task<Data, Result, Parsed = Data, Returned = Result>(
    type: string | TaskDefinition<Data, Result, Parsed, Returned>,
    work: (ctx: Context, data: Parsed) => Returned | PromiseLike<Returned>,
    defaults: wire.TypeDefaults = {},
  ): this {
    const definition = typeof type === "string" ? { type } : type;
    this.#handlers.set(definition.type, { definition, work, defaults });
    return this;
  }

  /** Runs a task until it has ended or can only wait. A task that has failed is returned too, so check its `status`. */
  async run<Data, Result>(
    type: TaskType<Data, Result>,
    data?: NoInfer<Data>,
    options: RunOptions = {},
  ): Promise<TestedTask<Result>> {
    const { task } = await this.#simulate(type, data, options);
    return task;
  }

  /**
   * Runs the task once for each point at which its agent can crash, and finally without a crash. Each run starts with the same
   * session. Check each task in the body of your loop, and reset your fakes there.
   */
  async *crashEverywhere<Data, Result>(
    type: TaskType<Data, Result>,
    data?: NoInfer<Data>,
    options: Omit<RunOptions, "crashAt"> = {},
  ): AsyncGenerator<TestedTask<Result> & { crashAt: number[] }, void> {
    const session = options.session === undefined ? {} : this.session(options.session);
    const before = { ...session };
    for (let point = 1; ; point++) {
      Object.assign(session, before);
      const { task, points } = await this.#simulate(type, data, { ...options, crashAt: [point] });
      const hasCrashed = point <= points;
      yield { ...task, crashAt: hasCrashed ? [point] : [] };
      if (!hasCrashed) return;
    }
  }

  /** Returns a session, which is empty at first and changes when a turn completes. */
  session(name: string): TestSession {
    return this.#link.session(name);
  }

  /** Stores bytes, and returns a reference for a task's data. */
  uploadBlob(bytes: Uint8Array): Promise<StoredBlob> {
    return upload(this.#link, CALL, new Uint8Array(bytes));
  }

  /** Returns the bytes of a blob. */
  downloadBlob(blob: StoredBlob): Promise<Uint8Array<ArrayBuffer>> {
    return download(this.#link, CALL, blob);
  }

  async #simulate<Data, Result>(
    type: TaskType<Data, Result>,
    data: unknown,
    { session, inputs, dueAt, devices, retry, answers, signals, cancelAfterMs, crashAt, ...unknown }: RunOptions,
  ): Promise<{ task: TestedTask<Result>; points: number }> {
    const [name] = Object.keys(unknown);
    if (name)
      throw new TypeError(`the test environment has no option ${name}. Test budgets, quotas and deadlines on a real node`);
    if (this.#simulation) throw new TypeError("the test environment is running another task. Await it, or create a second one");
    const simulation = new Simulation(this.#link, this.#clock, this.#handlers, { answers, signals, cancelAfterMs, crashAt });
    const task_data = data === undefined ? {} : data;
    this.#simulation = simulation;
    try {
      const root = await simulation.run({
        task_type: typeOf(type),
        task_data,
        session,
        inputs,
        retry,
        due_at: dueAt?.toISOString(),
        devices: devices && { gpu_milli: [...devices] },
      });
      return { task: (await this.#show(root)) as TestedTask<Result>, points: simulation.points };
    } finally {
      this.#simulation = undefined;
    }
  }

  async #show(task: MemoryTask): Promise<TestedTask> {
    const { id, spec, ended, error, attempts, logs, warnings, output, steps } = task;
    const loaded = (value: unknown): Promise<unknown> => load(this.#link, CALL, encode(value, "the task", this.#link));
    const children = await Promise.all(task.children.map((child) => this.#show(child)));
    const questions = ended ? [] : steps.asked.flatMap(({ question }) => question ?? []);
    return {
      id,
      task_type: spec.task_type,
      task_data: await loaded(spec.task_data),
      status: ended ?? (questions.length > 0 ? "input_required" : "waiting"),
      result: ended === "completed" ? await loaded(task.result) : undefined,
      quality: task.quality,
      progress: task.progress,
      progress_message: task.progressMessage,
      error,
      attempts,
      questions,
      steps: Array.from(steps.rows.values(), ({ kind, name, key, status }) => ({ kind, name, key, status })),
      cost: children.reduce((sums, child) => addTo(sums, child.cost), { ...task.cost }),
      text: output.text,
      events: output.events,
      logs,
      warnings,
      children,
    };
  }
}
