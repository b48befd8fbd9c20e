// The object through which a task function makes durable calls.

import { inspect } from "node:util";
import { download, upload } from "../blobs.ts";
import { callGraph, type Graph, isGraph } from "../children/graph.ts";
import { type Children, callList, isList, type ListOptions } from "../children/list.ts";
import type { ChildFields } from "../children/requests.ts";
import { callTask } from "../children/task.ts";
import type { TaskType } from "../definitions.ts";
import { encode, Raw, type StoredBlob } from "../json.ts";
import {
  type Amounts,
  addTo,
  type CallOptions,
  HINTS,
  type HintedOptions,
  inCallersContext,
  orRefusal,
  scope,
} from "../replay/call.ts";
import { refusal, type StepError } from "../replay/failures.ts";
import type { Entry, Write } from "../replay/journal.ts";
import type { Run } from "../replay/run.ts";
import { type EffectOptions, runNested, type StepFunction, type StepOptions, startWork } from "../replay/steps.ts";
import { askUntilValid, formSchemaOf, isLibrarySchema, YES_OR_NO } from "./answers.ts";
import { type SessionChanges, TurnSession } from "./session.ts";
import { withSpan } from "./spans.ts";
import type { LogLevel } from "./updates.ts";

const EVENT_BYTES_MAX = 64 << 10;
const LOG_LEVELS = ["debug", "info", "warning", "error"];
const CALL = ["key", "match", "signal"];
const WORK = [...CALL, "timeoutMs", "quota", "estimate"];

export interface ChildOptions extends CallOptions {
  /** Further fields of the child, such as `retry` or `max_cost`. They are those of `SubmitOptions`, without ids and sessions. */
  task?: ChildFields;
}

export interface AskOptions extends CallOptions {
  /** Identifies the question. A chat page sees only those whose name starts with `ui:`. */
  name?: string;
  /**
   * The schema that the answer must match: a JSON Schema, or a schema that converts to one, such as Zod's. Without it, the answer
   * must be true or false. `{}` accepts any JSON value.
   */
  schema?: object;
}

/** What a task function gets as its first argument. */
export class Context {
  /** The session of which the task is a turn. */
  readonly session: TurnSession;
  /** Aborts when the task is cancelled, or when the agent loses it. Steps have their own signals. */
  readonly signal: AbortSignal;
  readonly #run: Run;
  readonly #changes: SessionChanges;
  readonly #version: string | undefined;
  #hasEmitted = false;

  constructor(run: Run, changes: SessionChanges, signal: AbortSignal, version: string | undefined) {
    this.#run = run;
    this.#version = version;
    this.#changes = changes;
    this.session = new TurnSession(run, changes);
    this.signal = signal;
  }

  /** The task's id. */
  get taskId(): string {
    return this.#run.attempt.held.task_id;
  }

  /** The task's tenant. */
  get tenant(): string {
    return this.#run.attempt.assignment.tenant;
  }

  /**
   * The number of this attempt, starting at 1. It also increases whenever the task resumes after a wait. Use it only inside
   * steps, because its value differs in a replay.
   */
  get attempt(): number {
    return this.#run.attempt.assignment.attempt;
  }

  /** The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors. */
  get dueAt(): Date | undefined {
    const { due_at } = this.#run.attempt.assignment;
    return due_at === undefined ? undefined : new Date(due_at);
  }

  /** The results of the task's dependencies, by name. */
  get inputs(): Record<string, unknown> {
    return this.#run.attempt.assignment.inputs;
  }

  /** The value of the last `restart`, or null. */
  get checkpoint(): unknown {
    return this.#run.attempt.assignment.checkpoint;
  }

  /** The names of the units, such as `tokens`, that have a limit in the task's budgets or in its `max_cost`. */
  get budgetUnits(): readonly string[] {
    return this.#run.attempt.assignment.budget_units ?? [];
  }

  /**
   * The numbers of the GPUs or other devices that this attempt may use, or an empty array. They can change after any wait, so
   * read them inside the step that uses them.
   */
  get devices(): readonly number[] {
    return this.#run.attempt.devices;
  }

  /** True if an earlier attempt has already run the current code. Use it to leave out repeated log lines. */
  get isReplaying(): boolean {
    return this.#run.isReplaying && scope.getStore()?.step === undefined;
  }

  /** Runs `work` and records its result or error. Inside another step, it runs `work` without a record. */
  step<T>(name: string, work: StepFunction<T>, options: StepOptions = {}): Promise<T> {
    check("step", work, options, [...WORK, "attempts", "backoffMs"]);
    const [run, outer] = [this.#run, scope.getStore()?.step];
    if (outer !== undefined) return runNested(run, outer, work, options);
    const bound = inCallersContext(withSpan(work));
    return run.call("step", name, options, (call) => void startWork(run, call, bound, options));
  }

  /**
   * Like `step`, but for work that must not happen twice. If it is unknown whether an earlier call did the work, for example
   * after a crash, `verify` or a person decides whether it runs again.
   *
   * Returns the result of the work, or `true` if a person has confirmed that the effect had already happened.
   */
  effect<T>(name: string, work: StepFunction<T>, options: EffectOptions<NoInfer<T>> = {}): Promise<T | true> {
    check("effect", work, options, [...WORK, "verify"]);
    const run = this.#run;
    const bound = inCallersContext(withSpan(work));
    const verify = options.verify && inCallersContext(options.verify);
    return run.call("effect", name, options, (call) => void startWork(run, call, bound, { ...options, verify }));
  }

  /** Sleeps durably. A sleep of more than a second frees the agent's slot for other tasks. */
  sleep(ms: number, options: CallOptions = {}): Promise<void> {
    checkNames("sleep", options, CALL);
    if (typeof ms !== "number" || !(ms < 2 ** 53)) throw refusal("invalid_option", `ctx.sleep needs milliseconds, got ${ms}`);
    return this.#wait("sleep", "sleep", options, { status: "sleeping", sleep_ms: Math.max(0, Math.ceil(ms)) });
  }

  /** Returns a signal that aborts after a durable sleep. Pass it to other calls to limit their time. */
  timeout(ms: number): AbortSignal {
    const controller = new AbortController();
    const expire = (): void => controller.abort(new DOMException(`the time limit of ${ms} ms has passed`, "TimeoutError"));
    this.sleep(ms, { key: "timeout" }).then(expire, () => {});
    return controller.signal;
  }

  /** Runs a child task, which may be written in any language, and returns its result. */
  call<Data, Result>(task: TaskType<Data, Result>, data?: NoInfer<Data>, options?: ChildOptions): Promise<Result>;
  /**
   * Runs up to 1,000,000 children, each given as `{ task_type, task_data }` with any further fields, and returns their results in
   * order. If any has failed, it throws the first one's error when all have ended. It accepts the options `key` and `signal`.
   */
  call<Data, Result>(tasks: Children<Data, Result>, options?: ListOptions & { returnErrors?: false }): Promise<Result[]>;
  /** With `returnErrors: true`, the list has the `StepError` of each failed child in place of its result. */
  call<Data, Result>(tasks: Children<Data, Result>, options: ListOptions): Promise<(Result | StepError)[]>;
  /**
   * Runs a graph, given as `{ tasks }` with any further fields of `wire.DagSubmit`, and returns the results of its leaves by name.
   * It throws `GraphFailed` if the graph is refused or fails.
   */
  call<Results = Record<string, unknown>>(graph: Graph, options?: CallOptions): Promise<Results>;
  call(awaited: TaskType | Children | Graph, second?: unknown, options: ChildOptions = {}): Promise<unknown> {
    if (isList(awaited)) {
      const listOptions = second ?? {};
      checkNames("call", listOptions, ["key", "signal", "returnErrors"]);
      return callList(this.#run, awaited, listOptions, this.#version);
    }
    if (isGraph(awaited)) {
      const graphOptions = second ?? {};
      checkNames("call", graphOptions, CALL);
      return callGraph(this.#run, awaited, graphOptions);
    }
    checkNames("call", options, [...CALL, "task"]);
    const { task: fields, ...callOptions } = options;
    return callTask(this.#run, { ...fields, task_type: awaited, task_data: second }, callOptions);
  }

  /** Asks a person, and returns the answer. While the task waits, the agent can use its slot for other tasks. */
  ask<Answer = unknown>(prompt: string, options: AskOptions = {}): Promise<Answer> {
    checkNames("ask", options, [...CALL, "name", "schema"]);
    const { schema = YES_OR_NO } = options;
    if (!isLibrarySchema(schema)) return this.#ask(prompt, options, schema);
    const formSchema = formSchemaOf(schema) ?? {};
    const answer = askUntilValid(
      schema,
      (remark) => this.#ask(prompt, options, formSchema, remark),
      (work) => this.local(work),
    );
    answer.catch(() => {}); // Like any durable call, it may fail while the function awaits another one.
    return answer as Promise<Answer>;
  }

  /** Waits for a signal that a client sends with `sendSignal`, and returns its value. */
  waitForSignal<Value = unknown>(name: string, options: CallOptions = {}): Promise<Value> {
    checkNames("waitForSignal", options, CALL);
    return this.#wait("signal", name, options, { status: "asked", question: { name, signal: name } });
  }

  /** Returns the current time in milliseconds since 1970, and the same time in every replay. */
  now(): Promise<number> {
    return this.step("now", () => this.#run.attempt.clock.wallMs(), { match: null });
  }

  /** Returns a random UUID, and the same one in every replay. */
  uuid(): Promise<string> {
    return this.step("uuid", () => crypto.randomUUID(), { match: null });
  }

  /** Returns a random number from 0 to 1, and the same one in every replay. */
  random(): Promise<number> {
    return this.step("random", Math.random, { match: null });
  }

  /** Awaits something that cannot be recorded, such as an import or a connection. It runs again in every replay. */
  local<T>(work: () => T | PromiseLike<T>): Promise<T> {
    return this.#run.local(work);
  }

  /** Deletes the journal, and calls the task function again with this value as `ctx.checkpoint`. It never returns. */
  restart(checkpoint: unknown): Promise<never> {
    if (scope.getStore()?.step) throw refusal("not_durable", "ctx.restart was called inside a step. Move it out of the step");
    if (this.#changes.isChanged)
      throw refusal("not_durable", "ctx.restart would lose the changes to the session. Make them after it");
    return this.#run.restart(new Raw(this.#json(checkpoint ?? null, "the checkpoint", true)));
  }

  /** Reports what the current step has cost, such as `{ tokens: 120 }`. The unit `money` counts millionths. */
  addCost(amounts: Amounts): void {
    const { run, step } = scope.getStore() ?? {};
    if (step === undefined)
      throw refusal("not_durable", "a replay would repeat ctx.addCost outside a step. Call it inside the step");
    if (!step.isOver) return void addTo(step.cost, amounts);
    const { prepaid = {} } = step;
    for (const [unit, amount] of Object.entries(addTo({}, amounts))) {
      const covered = Math.min(amount, prepaid[unit] ?? 0);
      prepaid[unit] = (prepaid[unit] ?? 0) - covered;
      if (amount > covered) run?.attempt.addCost({ [unit]: amount - covered });
    }
  }

  /**
   * Streams text to the clients that follow the task. If `kind` is given, it sends `value` as a custom event of up to 64 KiB
   * instead.
   */
  emit(value: unknown, { kind }: { kind?: string } = {}): void {
    const { attempt, journal } = this.#run;
    const step = scope.getStore()?.step;
    if (kind === undefined && typeof value !== "string") throw refusal("invalid_event", "ctx.emit needs a string, or { kind }");
    const data = kind === undefined ? "" : this.#json({ kind, value: value ?? null }, "the event");
    if (kind === "" || Buffer.byteLength(data) > EVENT_BYTES_MAX)
      throw refusal("invalid_event", "an event needs a kind, and at most 64 KiB");
    if (kind === "ui" && !step?.isOver) this.#run.onUiPart?.(value);
    if (step === undefined ? this.#run.isReplaying : step.isOver) return;
    const isRetried = attempt.assignment.attempt > 1 && journal.page.last_number === 0 && !this.#hasEmitted;
    if (step === undefined && isRetried) attempt.output.discard();
    this.#hasEmitted = true;
    if (step !== undefined) step.hasEmitted = true;
    if (kind === undefined) attempt.output.text(String(value), step?.call.entry);
    else
      attempt.output.event(
        "custom",
        data.replaceAll(attempt.link.blobField, () => "$blob"),
        step?.call.entry,
      );
  }

  /** Adds a line to the task's log, which `taskquorum logs` and the dashboard show. A replay does not repeat it. */
  log(text: string, level: LogLevel = "info"): void {
    if (!LOG_LEVELS.includes(level)) throw refusal("invalid_option", `ctx.log needs one of the levels ${LOG_LEVELS.join(", ")}`);
    if (!this.isReplaying) this.#run.attempt.updates.log(String(text), level);
  }

  /**
   * Reports the share of the work that is done, from 0 to 1. Of several calls in quick succession, only the latest is sent.
   * Without `message`, the previous message stays.
   */
  progress(fraction: number, message?: string): void {
    checkFraction("progress", fraction);
    if (scope.getStore()?.step?.isOver) return;
    // A replay reports too, because the cluster resets the progress for each attempt.
    this.#run.attempt.updates.setProgress({ progress: fraction, message: String(message ?? "") });
  }

  /**
   * Rates the task's result from 0 to 1, which adjusts the agent's learned capability levels when the task completes.
   * The last call wins. It throws inside a step, because a replay would lose the value.
   */
  setQuality(value: number): void {
    checkFraction("setQuality", value);
    if (scope.getStore()?.step) {
      const remedy = "Return the value from the step, and call ctx.setQuality after it";
      throw refusal("not_durable", `ctx.setQuality was called inside a step, so a replay would lose it. ${remedy}`);
    }
    this.#run.quality = value;
  }

  /** Stores bytes, and returns a reference for a result or a child's data. Call it inside the step that makes the bytes. */
  uploadBlob(bytes: Uint8Array): Promise<StoredBlob> {
    if (!(bytes instanceof Uint8Array)) throw refusal("invalid_option", "ctx.uploadBlob needs a Uint8Array or a Buffer");
    const copy = new Uint8Array(bytes);
    return this.#transfer((attempt) => upload(attempt.link, attempt.call, copy));
  }

  /** Returns the bytes of a blob. Outside a step, every replay reads them again. */
  downloadBlob(blob: StoredBlob): Promise<Uint8Array<ArrayBuffer>> {
    return this.#transfer((attempt) => download(attempt.link, attempt.call, blob));
  }

  #ask<Answer>(prompt: string, options: AskOptions & HintedOptions, schema: unknown, remark = ""): Promise<Answer> {
    const { name = "question" } = options;
    const shownName = options[HINTS]?.shownName ?? name;
    const question = JSON.parse(
      this.#json({ name: shownName, prompt: remark ? prompt + remark : prompt, schema }, "the question"),
    );
    const isMatched = "match" in options;
    const match = isMatched ? [prompt, options.match ?? null] : prompt;
    const hinted = { ...options, match, [HINTS]: { ...options[HINTS], isMatched } };
    return this.#wait("question", name, hinted, { status: "asked", question });
  }

  #transfer<T>(request: (attempt: Run["attempt"]) => Promise<T>): Promise<T> {
    const { attempt } = this.#run;
    return this.#run.local(() => attempt.persist(() => request(attempt)));
  }

  #wait<T>(kind: Entry["kind"], name: string, options: CallOptions, fields: Partial<Write>): Promise<T> {
    return this.#run.call(kind, name, options, ({ entry }) => void this.#run.journal.write({ ...entry, ...fields }));
  }

  #json(value: unknown, what: string, isPlain = false): string {
    return orRefusal(() => encode(value, what, { blobField: this.#run.attempt.link.blobField, repairs: true, isPlain }));
  }
}

function checkFraction(method: string, value: unknown): void {
  if (typeof value === "number" && value >= 0 && value <= 1) return;
  const remedy = typeof value === "number" && value > 1 ? ". Divide a percentage by 100" : "";
  throw refusal("invalid_option", `ctx.${method} needs a number from 0 to 1, got ${inspect(value)}${remedy}`);
}

function checkNames(method: string, options: object, known: string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw refusal("invalid_option", `ctx.${method} has no option ${unknown}. Use ${known.join(", ")}`);
}

function check(method: string, work: unknown, options: StepOptions, known: string[]): void {
  if (typeof work !== "function")
    throw refusal("invalid_option", `ctx.${method} needs a name and a function, as in () => fetchPage(url)`);
  checkNames(method, options, known);
  for (const name of ["attempts", "backoffMs", "timeoutMs"] as const) {
    if (!((options[name] ?? 0) >= 0))
      throw refusal("invalid_option", `${name} must be a non-negative number, got ${options[name]}`);
  }
  addTo({}, options.estimate);
}
