// @ts-check
// Keeps data from the API fresh without overloading the node.

import { redraw } from "./route.js";

/** A load or a draw is followed by a pause of at least its own duration times this factor. */
export const PAUSE_FACTOR = 5;

/**
 * Data that is loaded again on request. Only one load runs at a time, a pause follows each load, and nothing is loaded while the
 * browser tab is hidden. The page is redrawn after each load.
 * @template T
 */
export class Resource {
  /** @type {T | null} The result of the last successful load. */
  data = null;
  /** @type {Error | null} The error of the last load, if it failed. */
  problem = null;
  loadedAt = 0;

  #load;
  #pauseMs;
  #isPartial;
  #stopped = new AbortController();
  #isStale = false;
  #isLoading = false;
  #isUrgent = false;
  #nextAt = 0;
  /** @type {number | undefined} */
  #timer;

  /**
   * @param {(signal: AbortSignal) => Promise<T>} load
   * @param {{pauseMs?: number, isPartial?: (data: T) => boolean}} options Partial data is loaded again without a pause.
   */
  constructor(load, { pauseMs = 1_000, isPartial = () => false } = {}) {
    this.#load = load;
    this.#pauseMs = pauseMs;
    this.#isPartial = isPartial;
  }

  /** Loads the data again when the current pause has ended. */
  refresh() {
    this.#isStale = true;
    if (this.#isLoading || document.hidden || this.#stopped.signal.aborted) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#run(), this.#isUrgent ? 0 : Math.max(0, this.#nextAt - performance.now()));
  }

  /** Loads the data again without a pause, so that users see the effect of their own actions. */
  reload() {
    this.#isUrgent = true;
    this.refresh();
  }

  /** Cancels the current load and ignores later requests. */
  stop() {
    clearTimeout(this.#timer);
    this.#stopped.abort();
  }

  async #run() {
    const [began, { signal }] = [performance.now(), this.#stopped];
    [this.#isStale, this.#isUrgent, this.#isLoading] = [false, false, true];
    try {
      const data = await this.#load(signal);
      [this.data, this.problem] = [data, null];
      if (this.#isPartial(data)) this.reload();
    } catch (error) {
      this.problem = /** @type {Error} */ (error);
    }
    this.#isLoading = false;
    this.loadedAt = performance.now();
    this.#nextAt = this.loadedAt + Math.max(this.#pauseMs, PAUSE_FACTOR * (this.loadedAt - began));
    if (this.#isStale) this.refresh();
    redraw();
  }
}
