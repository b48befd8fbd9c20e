// A clock that runs at the normal speed, and can jump forward.

import type { Clock } from "../agent/clock.ts";

export class SkippingClock implements Clock {
  readonly suspendsFromMs = 0;
  readonly #originMs = Date.now() - performance.now();
  readonly #onChange: () => void;
  readonly #backoffs = new Map<() => void, number>();
  #skippedMs = 0;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  wallMs(): number {
    return Math.floor(this.#originMs + this.steadyMs());
  }

  steadyMs(): number {
    return performance.now() + this.#skippedMs;
  }

  get clusterUs(): number {
    return Math.floor(this.steadyMs() * 1000);
  }

  skipTo(steadyMs: number): void {
    this.#skippedMs += Math.max(0, Math.ceil(steadyMs - this.steadyMs()));
    this.#onChange();
  }

  /** The number of steps that are between two tries. */
  get backingOff(): number {
    return this.#backoffs.size;
  }

  get nextBackoffMs(): number {
    return Math.min(...this.#backoffs.values());
  }

  endDueBackoffs(): void {
    for (const [end, untilMs] of this.#backoffs) if (untilMs <= this.steadyMs()) end();
  }

  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    signal.throwIfAborted();
    const { promise, resolve } = Promise.withResolvers<void>();
    const end = (): void => resolve();
    this.#backoffs.set(end, this.steadyMs() + ms);
    signal.addEventListener("abort", end);
    this.#onChange();
    await promise;
    this.#backoffs.delete(end);
    signal.removeEventListener("abort", end);
    this.#onChange();
    signal.throwIfAborted();
  }
}
