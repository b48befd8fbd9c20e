// Limits the connections that a client's waits hold, so that the process and the node keep some for other calls.

import { type Link, sleep } from "./link.ts";
import { SharedWaits } from "./sharing.ts";

/**
 * How long a node may hold one request of `wait`. It is short because many proxies close a request that is idle for 30 or 60
 * seconds.
 */
export const WAIT_MS = 20_000;
/** Number of held requests from which further waits share requests, if they can. */
const SHARING_FROM = 64;
/** Number of held requests from which further waits check at intervals, if the node cannot share them. */
const HELD_MAX = 512;
const CHECKS_AT_ONCE = 32;
const CHECKS_PER_S = 200;
const PAUSE_MIN_MS = 250;

interface Wait {
  /** The task's id. A wait for anything else cannot share a request. */
  id?: string;
  until?: string;
  signal: AbortSignal | undefined;
  isFirst: boolean;
}

export class LongPolls {
  readonly #shared: SharedWaits;
  readonly #queuedChecks = new Set<() => void>();
  #held = 0;
  #pausing = 0;
  #checking = 0;

  constructor(link: Link) {
    this.#shared = new SharedWaits(link, WAIT_MS);
  }

  /**
   * Runs one round of a wait. `read` gets the time that its request may wait on the node, which can be 0. If it also gets the
   * `settled` task from a shared request, it needs no request.
   */
  async turn<T>({ id, until, signal, isFirst }: Wait, read: (waitMs: number, settled?: object) => Promise<T>): Promise<T> {
    // A status can pass between two checks, so only a held request is sure to see it.
    if (until !== undefined) return this.#hold(() => read(WAIT_MS));
    const canShare = id !== undefined && this.#shared.accepts(id);
    if (this.#held < (canShare ? SHARING_FROM : HELD_MAX)) return this.#hold(() => read(WAIT_MS));
    const settled = canShare ? await this.#shared.wait(id, signal) : undefined;
    if (settled !== undefined) return read(0, settled);
    if (!canShare && !isFirst) await this.#pause(signal);
    return this.#check(() => read(0), signal);
  }

  async #hold<T>(read: () => Promise<T>): Promise<T> {
    this.#held += 1;
    try {
      return await read();
    } finally {
      this.#held -= 1;
    }
  }

  async #pause(signal?: AbortSignal): Promise<void> {
    this.#pausing += 1;
    try {
      await sleep(Math.max(PAUSE_MIN_MS, (1000 * this.#pausing) / CHECKS_PER_S), signal);
    } finally {
      this.#pausing -= 1;
    }
  }

  /** Limits the reads in progress, because `fetch` opens a connection for each, and many tasks can finish together. */
  async #check<T>(read: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    signal?.throwIfAborted();
    if (this.#checking < CHECKS_AT_ONCE) this.#checking += 1;
    else await this.#queue(signal);
    try {
      return await read();
    } finally {
      const [startNext] = this.#queuedChecks;
      if (startNext) startNext();
      else this.#checking -= 1;
    }
  }

  #queue(signal?: AbortSignal): Promise<void> {
    return new Promise((resolve, reject) => {
      const leave = (): void => {
        this.#queuedChecks.delete(leave);
        signal?.removeEventListener("abort", leave);
        if (signal?.aborted) reject(signal.reason);
        else resolve();
      };
      this.#queuedChecks.add(leave);
      signal?.addEventListener("abort", leave);
    });
  }
}
