// Batches the items of one agent's attempts into shared requests, which is cheaper than sending a request for each item.

import { ProblemError, UnreachableError } from "../errors.ts";
import { sleep } from "../link.ts";

const PAUSE_MS = 500;
const ITEMS_MAX = 500;
const CHARACTERS_MAX = 256 << 10;
const OVERLAP_MS = 10;
const IN_FLIGHT_MAX = 32;

export function isTemporary(status: number): boolean {
  return status === 429 || status >= 500;
}

/** If a node has no memory for a task's children, returns the cluster time until which the task should be suspended. */
export function resumeTimeUs(error: unknown): number | undefined {
  const time = error instanceof ProblemError && error.code === "memory_full" ? error.problem.resume_at_cluster_us : undefined;
  return typeof time === "number" ? time : undefined;
}

/**
 * Retries a request after temporary failures, such as an outage, a full disk or a faulty proxy, until `signal` aborts. Giving up
 * earlier could lose the result of a call that has already been paid for.
 */
export async function persist<T>(request: () => Promise<T>, signal: AbortSignal): Promise<T> {
  for (;;) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof UnreachableError || (error instanceof ProblemError && isTemporary(error.status)))) throw error;
      if (resumeTimeUs(error) !== undefined) throw error;
      await sleep(PAUSE_MS, signal);
    }
  }
}

/**
 * Items that are added while a request is in flight are batched into the next one. On a distant cluster, that one starts after
 * `OVERLAP_MS` without waiting for the response, so an item that must follow another has to await it. A cluster that has ever
 * responded within that time is slow only because it is busy, and is better served by large batches.
 */
export class Batches<Item, Outcome> {
  readonly #send: (items: Item[]) => Promise<Outcome[]>;
  #waiting: ({ item: Item; size: number } & PromiseWithResolvers<Outcome>)[] = [];
  #inFlight = 0;
  #beganAtMs = 0;
  #isDue = false;
  #isNear = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(send: (items: Item[]) => Promise<Outcome[]>) {
    this.#send = send;
  }

  /** `size` estimates the length of the item's JSON. */
  add(item: Item, size = 0): Promise<Outcome> {
    const waiter = { item, size, ...Promise.withResolvers<Outcome>() };
    this.#waiting.push(waiter);
    this.#schedule();
    return waiter.promise;
  }

  #schedule(): void {
    if (this.#isDue || this.#waiting.length === 0 || this.#inFlight >= IN_FLIGHT_MAX) return;
    if (this.#inFlight === 0) {
      this.#sendSoon();
    } else if (!this.#isNear) {
      this.#timer ??= setTimeout(() => this.#sendSoon(), Math.max(0, this.#beganAtMs + OVERLAP_MS - performance.now()));
    }
  }

  #sendSoon(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#isDue = true;
    setImmediate(() => void this.#sendBatch());
  }

  async #sendBatch(): Promise<void> {
    let size = 0;
    const end = this.#waiting.findIndex((one, at) => {
      size += one.size;
      return at > 0 && (at === ITEMS_MAX || size > CHARACTERS_MAX);
    });
    const batch = this.#waiting.splice(0, end < 0 ? Infinity : end);
    this.#isDue = false;
    this.#inFlight += 1;
    const beganAtMs = performance.now();
    this.#beganAtMs = beganAtMs;
    this.#schedule();
    try {
      const outcomes = await this.#send(batch.map(({ item }) => item));
      this.#isNear ||= performance.now() - beganAtMs < OVERLAP_MS;
      for (const [at, { resolve }] of batch.entries()) resolve(outcomes[at] as Outcome);
    } catch (error) {
      for (const { reject } of batch) reject(error);
    }
    this.#inFlight -= 1;
    this.#schedule();
  }
}
