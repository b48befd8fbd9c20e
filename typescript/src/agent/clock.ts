// The time as an attempt sees it. `taskquorum/testing` replaces it, in order to skip waits.

import { sleep } from "../link.ts";

export interface Clock {
  /** The shortest sleep that suspends the task. During a shorter one, the task stays on its agent. */
  readonly suspendsFromMs: number;
  wallMs(): number;
  steadyMs(): number;
  /** Waits between two tries of a step. */
  backOff(ms: number, signal: AbortSignal): Promise<void>;
}

export const REAL_CLOCK: Clock = {
  suspendsFromMs: 1_000,
  wallMs: () => Date.now(),
  steadyMs: () => performance.now(),
  backOff: sleep,
};
