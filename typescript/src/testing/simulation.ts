// Plays the cluster and the people for one task and its children, while the real engine runs their attempts.

import { REJECTION, YES_OR_NO } from "../agent/answers.ts";
import { Attempt } from "../agent/attempt.ts";
import { Channel, type Report } from "../agent/channel.ts";
import { type Handler, Lost, Runner } from "../agent/runner.ts";
import { load } from "../blobs.ts";
import { decode, encode } from "../json.ts";
import type { Query } from "../link.ts";
import { describe } from "../replay/failures.ts";
import { idOf } from "../replay/journal.ts";
import type * as wire from "../wire.ts";
import type { SkippingClock } from "./clock.ts";
import type { MemoryLink } from "./link.ts";
import { MemoryTask, problem, type Spec } from "./task.ts";

const ATTEMPTS_MAX = 2_000;
/** The simulation plays a cluster without maps, so each child of a list has an entry of its own. */
const MACHINE_VERSION = 14;
/** The number of turns of the event loop in which the engine can record and deliver an outcome in memory, with a wide margin. */
const SETTLING_TURNS = 32;
/** How often the scheduler looks at the time and at the steps while an attempt is running. */
const POLL_MS = 10;

/** What happens to a task from outside. Times count from its start, and include skipped time. */
export interface Script {
  /**
   * The answers to the questions of the task and its children, by prompt or by name, or a function that returns them. A question
   * whose answer is `undefined` stays open.
   */
  answers?: Record<string, unknown> | ((question: wire.Question) => unknown);
  /** The signals that the task gets. By default, they are in its queue from the start. */
  signals?: readonly { name: string; value?: unknown; afterMs?: number }[];
  /** Cancels the task at this time. */
  cancelAfterMs?: number;
  /** The points at which the agent crashes, counted from 1. There is one before and one after each write to the cluster. */
  crashAt?: readonly number[];
}

export class Simulation {
  /** The number of points so far at which the agent could have crashed. */
  points = 0;
  readonly #link: MemoryLink;
  readonly #clock: SkippingClock;
  readonly #handlers: ReadonlyMap<string, Handler>;
  readonly #script: Script;
  readonly #runner: Runner;
  readonly #tasks = new Map<string, MemoryTask>();
  readonly #running = new Map<MemoryTask, Attempt>();
  readonly #offered = new WeakSet<wire.Question>();
  #changed = Promise.withResolvers<void>();

  constructor(link: MemoryLink, clock: SkippingClock, handlers: ReadonlyMap<string, Handler>, script: Script) {
    this.#link = link;
    this.#clock = clock;
    this.#handlers = handlers;
    this.#script = script;
    // No function is kept in memory, so every wait tests the replay.
    this.#runner = new Runner({ keptMax: 0, versionWaitMs: 0 }, handlers);
  }

  /** Runs the task until it has ended, or until nothing more can happen. */
  async run(spec: Spec): Promise<MemoryTask> {
    const root = this.#create(decode(encode(spec, "the task", this.#link)) as Spec);
    const events = this.#eventsFor(root);
    try {
      for (;;) {
        this.#changed = Promise.withResolvers();
        while (events[0] !== undefined && events[0].dueMs <= this.#clock.steadyMs()) events.shift()?.happen();
        this.#clock.endDueBackoffs();
        const unfinished = [...this.#tasks.values()].filter(({ ended }) => !ended);
        for (const task of unfinished) await this.#advance(task);
        const dueMs = unfinished.reduce((first, task) => Math.min(first, task.dueMs), events[0]?.dueMs ?? Infinity);
        if (this.#clock.backingOff > 0) await this.#skipBackoff(dueMs);
        else if (this.#running.size > 0) await this.#waitForChange();
        else if (await this.#hasChanged()) continue;
        else if (root.ended || dueMs === Infinity) return root;
        else this.#clock.skipTo(dueMs);
      }
    } finally {
      for (const attempt of this.#running.values()) attempt.stop(new Lost("the test has ended"));
    }
  }

  /** Makes the scheduler and the running attempts look at the time again. */
  wake(): void {
    this.#changed.resolve();
    for (const attempt of this.#running.values()) attempt.wake();
  }

  /** Handles a request of an attempt. `id` is its task's id. */
  async serve(id: string, route: string, body: never, query: Query): Promise<unknown> {
    const task = this.#tasks.get(id);
    const attempt = task && this.#running.get(task);
    if (task === undefined || attempt === undefined) throw stale();
    const write = <T>(change: () => T): T => this.#write(attempt, change);
    switch (route) {
      case "tasks/steps":
        return body === undefined ? task.page(Number(query.after)) : write(() => task.record(body));
      case "tasks/steps/begin":
        return task.changed();
      case "tasks/steps/call":
        return write(() => task.call(body, (spec) => this.#create(spec)));
      case "tasks/steps/await":
        return write(() => task.suspend(body));
      case "tasks/steps/forget":
        return write(() => task.forget(body));
      case "agents/steps":
        return { items: (body as { items: never[] }).items.map((item) => write(() => task.record(item))) };
      case "agents/output":
        return { items: (body as { writes: wire.OutputWrite[] }).writes.map((one) => task.output.write(one)) };
      case "agents/report":
        return this.#report(task, attempt, body);
      default:
        throw problem(404, "no_such_call", `${route} needs a real node`);
    }
  }

  async #report(
    task: MemoryTask,
    attempt: Attempt,
    { begun, progress, results }: { begun: Report[]; progress: Report[]; results: wire.TaskFinished[] },
  ): Promise<object> {
    for (const update of progress) task.update(update);
    for (const finished of results) {
      const update = await load(this.#link, attempt.call, encode(finished.session ?? {}, "the session", this.#link));
      this.#write(attempt, () => {
        task.finish(finished);
        const { session } = task.spec;
        if (task.ended === "completed" && session !== undefined) this.#link.updateSession(session, update as wire.SessionUpdate);
      });
    }
    const accepted = (items: unknown[]): object[] => items.map(() => ({}));
    return { begun: accepted(begun), progress: accepted(progress), results: accepted(results) };
  }

  #write<T>(attempt: Attempt, change: () => T): T {
    this.#passPoint(attempt);
    const response = change();
    this.#changed.resolve();
    this.#passPoint(attempt);
    return response;
  }

  #passPoint(attempt: Attempt): void {
    this.points++;
    if (!this.#script.crashAt?.includes(this.points)) return;
    attempt.stop(new Lost("the test has crashed the agent"));
    throw stale();
  }

  #create(spec: Spec): MemoryTask {
    const retry = spec.retry ?? this.#handlers.get(spec.task_type)?.defaults.retry;
    const task = new MemoryTask({ ...spec, retry }, this.#clock);
    this.#tasks.set(task.id, task);
    return task;
  }

  #eventsFor(root: MemoryTask): { dueMs: number; happen(): void }[] {
    const { signals = [], cancelAfterMs } = this.#script;
    const startMs = this.#clock.steadyMs();
    const events = signals.map(({ name, value = null, afterMs = 0 }) => {
      const sent = decode(encode(value, `the signal ${name}`, this.#link));
      return { dueMs: startMs + afterMs, happen: () => root.steps.sendSignal(name, sent) };
    });
    if (cancelAfterMs !== undefined) events.push({ dueMs: startMs + cancelAfterMs, happen: () => root.cancel() });
    return events.sort((one, other) => one.dueMs - other.dueMs);
  }

  /** Answers a task's questions. A running task then learns what has changed, and a ready one gets an attempt. */
  async #advance(task: MemoryTask): Promise<void> {
    const attempt = this.#running.get(task);
    // A task that is about to be suspended gets its answers afterwards, so that it is replayed.
    if (attempt === undefined || attempt.tracked > 0 || this.#clock.backingOff > 0) await this.#answer(task);
    if (attempt === undefined) {
      if (task.isReady) this.#start(task);
      return;
    }
    if (task.isCancelled && !attempt.isCancelled) attempt.cancel();
    attempt.onNotice?.(task.steps.lastArrivalNumber);
  }

  async #answer({ steps }: MemoryTask): Promise<void> {
    for (const row of steps.asked) {
      const { question } = row;
      if (!question?.prompt || this.#offered.has(question)) continue;
      this.#offered.add(question);
      const answer = await answerTo(question, this.#script);
      checkAnswer(question, answer);
      const isOpen = steps.rows.get(idOf(row))?.status === "asked";
      if (answer !== undefined && isOpen) steps.answer(row, decode(encode(answer, "the answer", this.#link)));
    }
  }

  #start(task: MemoryTask): void {
    const type = JSON.stringify(task.spec.task_type);
    if (!this.#handlers.has(task.spec.task_type)) {
      throw new TypeError(`the test environment has no function for the task ${type}. Add one with task(${type}, …)`);
    }
    if (task.attempts === ATTEMPTS_MAX) {
      throw new RangeError(`the task ${type} has waited 2,000 times. End its loop with a signal or with cancelAfterMs`);
    }
    const line = encode({ assign: task.assign() }, "the task", this.#link);
    const { assign } = decode(line) as { assign: wire.Assignment };
    // Each attempt has a channel of its own, so that nothing arrives from it after a crash.
    const registration = new AbortController();
    const registered = { agent_id: "test", machine_version: MACHINE_VERSION } as wire.Registered;
    const channel = new Channel(this.#link, `/agents/${task.id}`, registered, registration.signal);
    const attempt = new Attempt(assign, channel, { isValid: true }, this.#clock);
    attempt.whenStopped((reason) => registration.abort(reason));
    this.#running.set(task, attempt);
    void this.#runner.run(attempt, line).then(() => {
      this.#failIfStoppedByFault(task, attempt);
      attempt.stop(new Lost("the attempt has ended"));
      this.#running.delete(task);
      this.#changed.resolve();
    });
  }

  /** Fails a task whose attempt a rejected write has stopped. Its own report cannot arrive, because its channel has closed. */
  #failIfStoppedByFault(task: MemoryTask, { signal, held }: Attempt): void {
    if (!signal.aborted || signal.reason instanceof Lost) return;
    const { code, message } = describe(signal.reason);
    task.finish({ ...held, status: "failed", error: { code, message, retryable: false } });
  }

  /** Skips to the next event of any kind, unless a step's function is running or the engine still has work. */
  async #skipBackoff(dueMs: number): Promise<void> {
    for (let turn = 0; turn < SETTLING_TURNS; turn++) if (await this.#hasChanged()) return;
    const isWorking = [...this.#running.values()].some(({ tracked }) => tracked > 0);
    if (isWorking) return this.#waitForChange();
    const sleeps = Array.from(this.#running.keys(), ({ steps }) => steps.nextSleepMs);
    const future = [dueMs, ...sleeps].filter((ms) => ms > this.#clock.steadyMs());
    this.#clock.skipTo(Math.min(this.#clock.nextBackoffMs, ...future));
  }

  async #waitForChange(): Promise<void> {
    const timer = setTimeout(this.#changed.resolve, POLL_MS);
    await this.#changed.promise;
    clearTimeout(timer);
  }

  #hasChanged(): Promise<boolean> {
    const afterOneTurn = new Promise<boolean>((resolve) => setImmediate(resolve, false));
    return Promise.race([this.#changed.promise.then(() => true), afterOneTurn]);
  }
}

/** Throws for an answer that the cluster would reject for a yes-or-no question. Other schemas are not checked. */
function checkAnswer({ prompt, schema }: wire.Question, answer: unknown): void {
  const isYesOrNo = JSON.stringify(schema) === JSON.stringify(YES_OR_NO);
  if (!isYesOrNo || answer === undefined || typeof answer === "boolean") return;
  throw new TypeError(
    `the answer to ${JSON.stringify(prompt)} must be true or false, got ${JSON.stringify(answer)}. To accept other answers, ` +
      'ask with a schema, as in { schema: { type: "string" } }',
  );
}

function answerTo(question: wire.Question, { answers = {} }: Script): unknown {
  if (typeof answers === "function") return answers(question);
  if (question.prompt?.includes(REJECTION)) return undefined; // The same answer would be rejected again.
  const key = [question.prompt, question.name].find((one) => one && Object.hasOwn(answers, one));
  return key ? answers[key] : undefined;
}

function stale(): Error {
  return problem(409, "stale_epoch", "the attempt no longer holds the task");
}
