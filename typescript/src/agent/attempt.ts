// One attempt of a task on this agent: its requests, its output, and whether it may still work.

import { setMaxListeners } from "node:events";
import { exchange, fit, load } from "../blobs.ts";
import { ProblemError } from "../errors.ts";
import { encode, type Raw } from "../json.ts";
import { type Call, type Link, type Query, sleep } from "../link.ts";
import { type Amounts, addTo } from "../replay/call.ts";
import type * as wire from "../wire.ts";
import { persist } from "./batches.ts";
import type { Channel } from "./channel.ts";
import { type Clock, REAL_CLOCK } from "./clock.ts";
import type { Held, Lease } from "./lease.ts";
import { Output } from "./output.ts";
import { ResultRoom } from "./result-room.ts";
import { Sequence } from "./sequence.ts";
import type { AttemptSpans } from "./spans.ts";
import { Updates } from "./updates.ts";

const LEASE_POLL_MS = 20;
/** The maximum size of step records that are batched with other tasks' records. Larger ones get their own request. */
const SHARED_CHARACTERS_MAX = 64 << 10;

export class Attempt {
  readonly held: Held;
  assignment: wire.Assignment;
  readonly channel: Channel;
  readonly clock: Clock;
  spans: AttemptSpans | undefined;
  /** Aborts when the attempt has ended or is lost. */
  readonly signal: AbortSignal;
  /** The options that are passed to `link` with each request of this attempt. */
  readonly call: Call;
  /** Like `call`, for reading what cannot have changed since the attempt was delivered, such as the turn's session. */
  readonly callAtDelivery: Call;
  /** The cost that was not charged with a step's record, and is therefore charged to the attempt itself. */
  readonly cost: Amounts = {};
  readonly resultRoom = new ResultRoom();
  /** Numbers the requests with step records, log lines and progress. */
  sequence = new Sequence();
  isCancelled: boolean;
  /** True once the function has finished or is suspended. */
  isEnding = false;
  /** False once the journal may have changed since the delivery. Reads of it are then linearizable. */
  #isJournalAsDelivered = true;
  /** A callback for the cluster's notification that the journal has changed, for example because a child has finished. */
  onNotice: ((lastNumber: number) => void) | undefined;
  readonly #lease: Pick<Lease, "isValid">;
  readonly #controller = new AbortController();
  readonly #followers = new Set<(reason: unknown) => void>();
  readonly #running = new Set<Promise<unknown>>();
  #output: Output | undefined;
  #updates: Updates | undefined;
  #started: Promise<void> | undefined;
  #hasReportedEnd = false;
  #isWoken = false;
  #wake: (() => void) | undefined;

  constructor(assignment: wire.Assignment, channel: Channel, lease: Pick<Lease, "isValid">, clock: Clock = REAL_CLOCK) {
    const { task_id, epoch, tenant } = assignment;
    this.held = { task_id, epoch };
    this.assignment = assignment;
    this.channel = channel;
    this.clock = clock;
    this.signal = this.#controller.signal;
    setMaxListeners(0, this.signal);
    this.call = { name: `task ${task_id}`, signal: this.signal, tenant };
    this.callAtDelivery = { ...this.call, minRevision: assignment.revision };
    this.isCancelled = assignment.cancel_requested === true;
    this.#lease = lease;
  }

  get epoch(): number {
    return this.held.epoch;
  }

  get link(): Link {
    return this.channel.link;
  }

  get output(): Output {
    this.#output ??= new Output((write, size) => this.channel.output.add({ ...this.held, ...write }, size), this.signal);
    return this.#output;
  }

  get updates(): Updates {
    this.#updates ??= new Updates((update) => {
      const report = { ...this.held, ...update, sequence: this.sequence.next() };
      return this.channel.report(report, JSON.stringify(update).length);
    }, this.signal);
    return this.#updates;
  }

  /** The numbers of the attempt's GPUs, or else those of the divided resource whose name comes first. */
  get devices(): readonly number[] {
    const { devices = {} } = this.assignment;
    const [firstName = ""] = Object.keys(devices).sort();
    const numbers = devices.gpu_milli ?? devices[firstName] ?? [];
    return Object.freeze([...numbers]);
  }

  /** Handles the cluster's notification that the journal has changed. */
  notice(lastNumber: number): void {
    this.#isJournalAsDelivered = false;
    this.onNotice?.(lastNumber);
  }

  async closeOutput(): Promise<void> {
    await this.#updates?.close();
    await this.#output?.close();
  }

  // ---- requests ----

  /** Repeats a request for as long as the agent holds the attempt. */
  persist<T>(request: () => Promise<T>): Promise<T> {
    return persist(request, this.signal);
  }

  /** Makes a request about the task. */
  request<Body>(method: string, route: string, body?: object, query?: Query): Promise<Body> {
    const call = method === "GET" && this.#isJournalAsDelivered ? this.callAtDelivery : this.call;
    this.#isJournalAsDelivered = false;
    const claim = body && { agent_id: this.channel.agentId, epoch: this.epoch, ...body };
    const request = {
      method,
      path: `/tasks/${this.held.task_id}${route}`,
      query,
      isSafe: true,
      waitMs: Number(query?.wait_ms ?? 0),
    };
    return this.persist(() => exchange<Body>(this.link, call, request, claim));
  }

  /** Records steps. `size` estimates the length of their JSON. */
  async record(body: object, size: number): Promise<wire.StepsChanged> {
    this.#isJournalAsDelivered = false;
    const item = { ...this.held, agent_id: this.channel.agentId, ...body };
    // If the batched request fails for this item, send it again alone, so that any error is specific to it.
    const shared = size <= SHARED_CHARACTERS_MAX ? await this.channel.records.add(item, size).catch(() => null) : null;
    const changed = shared ?? (await this.request<wire.StepsChanged>("POST", "/steps", body));
    this.#started ??= Promise.resolve();
    return changed;
  }

  /** Returns JSON that fits into a request, after moving it into a blob if necessary. */
  fit(json: string, bytesMax?: number): Promise<Raw> {
    return this.persist(() => fit(this.link, this.call, json, bytesMax));
  }

  /** Encodes a value for the journal. Returns the JSON, and the decoded copy that a replay would get. */
  async store(value: unknown, what: string): Promise<[Raw, unknown]> {
    const json = encode(value, what, { blobField: this.link.blobField, repairs: true, isPlain: true });
    return [await this.fit(json), await load(this.link, this.call, json)];
  }

  addCost(amounts: Amounts): void {
    addTo(this.cost, amounts);
  }

  // ---- permission to work ----

  /**
   * Reports to the cluster that the attempt has started. Until this report arrives, the cluster may give the task to another
   * agent.
   */
  reportStart(): Promise<void> {
    this.#started ??= this.channel.report(this.held).catch((error: unknown) => {
      if (this.#hasReportedEnd) return; // The outcome may have overtaken this report, and has its own response.
      if (error instanceof ProblemError && error.problem.task_status === "cancelling") this.cancel();
      else this.stop(error);
    });
    return this.#started;
  }

  /** Reports the attempt's result or failure. */
  reportEnd(report: Parameters<Channel["report"]>[0], size: number): Promise<void> {
    this.#hasReportedEnd = true;
    return this.channel.report(report, size);
  }

  /** Waits until the start is confirmed and the lease is valid, so that no other agent can be running the same step. */
  async mayWork(signal: AbortSignal): Promise<void> {
    await this.reportStart();
    while (!this.#lease.isValid) await sleep(LEASE_POLL_MS, signal);
    this.signal.throwIfAborted();
    signal.throwIfAborted();
  }

  cancel(): void {
    this.isCancelled = true;
    this.wake();
  }

  stop(reason: unknown): void {
    this.#controller.abort(reason);
    for (const follower of this.#followers) follower(reason);
    this.wake();
  }

  /** Calls `follower` when the attempt stops. Returns a function that unsubscribes it. */
  whenStopped(follower: (reason: unknown) => void): () => void {
    if (this.signal.aborted) follower(this.signal.reason);
    this.#followers.add(follower);
    return () => this.#followers.delete(follower);
  }

  unlessStopped<T>(promise: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.signal.throwIfAborted();
      const stop = (): void => reject(this.signal.reason);
      this.signal.addEventListener("abort", stop);
      promise.then(resolve, reject).finally(() => this.signal.removeEventListener("abort", stop));
    });
  }

  /** Registers the promise of running user code, so that `stopped` can wait for it after the attempt is lost. */
  track<T>(running: Promise<T>): Promise<T> {
    const end = (): boolean => this.#running.delete(running);
    this.#running.add(running);
    running.then(end, end);
    return running;
  }

  /** The number of promises that were passed to `track` and are pending. */
  get tracked(): number {
    return this.#running.size;
  }

  /** Resolves when all promises that were passed to `track` have settled. */
  async stopped(): Promise<void> {
    await new Promise(setImmediate); // Give the replay engine time to call `track` for a task function that is still running.
    await Promise.allSettled(this.#running);
  }

  // ---- waiting for a change ----

  wake(): void {
    this.#isWoken = true;
    this.#wake?.();
  }

  /** Waits until `wake` is called, or returns at once if it was called since the last wait. Returns true on a timeout. */
  async wait(ms = Infinity): Promise<boolean> {
    if (!this.#isWoken) {
      let timer: NodeJS.Timeout | undefined;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
        if (ms < Infinity) timer = setTimeout(resolve, ms);
      });
      clearTimeout(timer);
    }
    const hasTimedOut = !this.#isWoken;
    [this.#isWoken, this.#wake] = [false, undefined];
    return hasTimedOut;
  }
}
