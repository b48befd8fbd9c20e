// Distinguishes a frozen node from one that has nothing to report, while long polls or streams are open on it.
// Time is counted in ticks of a timer, so a period in which the client itself was blocked counts as one tick.

const TICK_MS = 500;
/** Number of ticks without a response after which the node is probed. */
const PROBE_TICKS = 8;
/** Number of ticks without a response, even to the probe, after which the node counts as frozen. */
const FROZEN_TICKS = 18;

type Probe = (signal: AbortSignal) => Promise<unknown>;

/** Watches one server. */
export class Liveness {
  readonly #probe: Probe;
  readonly #listeners = new Set<() => void>();
  #probing: AbortController | undefined;
  #timer: ReturnType<typeof setInterval> | undefined;
  #silentTicks = 0;

  constructor(probe: Probe) {
    this.#probe = probe;
  }

  /** Calls `onFrozen` if the server freezes before `unwatch` is called. */
  watch(onFrozen: () => void): void {
    this.#listeners.add(onFrozen);
    this.#timer ??= setInterval(() => this.#tick(), TICK_MS);
  }

  unwatch(onFrozen: () => void): void {
    this.#listeners.delete(onFrozen);
    if (this.#listeners.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.reset();
  }

  /** Ends the current period of silence, and its probe. */
  reset(): void {
    this.#silentTicks = 0;
    this.#probing?.abort();
    this.#probing = undefined;
  }

  #tick(): void {
    this.#silentTicks += 1;
    if (this.#silentTicks === PROBE_TICKS) this.#startProbe();
    if (this.#silentTicks < FROZEN_TICKS) return;
    this.reset();
    for (const onFrozen of this.#listeners) onFrozen();
  }

  #startProbe(): void {
    const probing = new AbortController();
    this.#probing = probing;
    const onEnded = (): void => {
      if (this.#probing === probing) this.reset();
    };
    // Only silence counts. A node that refuses new connections can still serve those that are open.
    this.#probe(probing.signal).then(onEnded, onEnded);
  }
}
