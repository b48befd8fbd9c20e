// A clock that runs at the normal speed, and can jump forward.

import type { Clock } from "../agent/clock.ts";

/** The number of turns of the event loop in which the engine can record and deliver an outcome in memory, with a wide margin. */
const SETTLING_TURNS = 32;

export class SkippingClock implements Clock {
  readonly suspendsFromMs = 0;
  readonly #originMs = Date.now() - performance.now();
  readonly #onSkip: () => void;
  #skippedMs = 0;

  constructor(onSkip: () => void) {
    this.#onSkip = onSkip;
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
    this.#onSkip();
  }

  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    const untilMs = this.steadyMs() + ms;
    await settle(); // The backoffs of parallel steps overlap.
    signal.throwIfAborted();
    this.skipTo(untilMs);
    await settle(); // A `ctx.timeout` that has passed aborts the step.
    signal.throwIfAborted();
  }
}

async function settle(): Promise<void> {
  for (let turn = 0; turn < SETTLING_TURNS; turn++) await new Promise(setImmediate);
}
