// @ts-check
// Reads details that the API offers only for one object at a time, in the background and with a limit on the requests.

import { Resource } from "./resource.js";

/** Number of objects whose details one draw can ask for. */
export const LOOKUPS_MAX = 200;
/** Browsers open six connections to a server, and the view's own requests need some of them. */
const CONCURRENT_REQUESTS = 3;

/** @typedef {{id: string, stamp: string}} Wanted An object's details are read again only when its `stamp` changes. */

/** @template T */
export class Lookups {
  /** Changes whenever details arrive. */
  version = 0;

  /** @type {Map<string, {stamp: string, value: T | null}>} */
  #known = new Map();
  /** @type {Wanted[]} */
  #wanted = [];
  /** @type {Set<string>} */
  #everWanted = new Set();
  #read;
  #resource;

  /**
   * @param {(id: string, signal: AbortSignal) => Promise<T | null>} read
   * @param {number} pauseMs The shortest pause before details are read again. New objects are read at once.
   */
  constructor(read, pauseMs) {
    this.#read = read;
    this.#resource = new Resource((signal) => this.#load(signal), { pauseMs });
  }

  /**
   * Returns the details that were read last, or null if there are none.
   * @param {string} id
   */
  get(id) {
    return this.#known.get(id)?.value ?? null;
  }

  /**
   * Replaces the objects that the page shows, most important first. The page is redrawn when their details have arrived.
   * @param {Wanted[]} objects
   */
  want(objects) {
    this.#wanted = objects.slice(0, LOOKUPS_MAX);
    const added = this.#wanted.filter(({ id }) => !this.#everWanted.has(id));
    for (const { id } of added) this.#everWanted.add(id);
    if (added.length > 0) this.#resource.reload();
    else if (this.#outdated().length > 0) this.#resource.refresh();
  }

  stop() {
    this.#resource.stop();
  }

  #outdated() {
    return this.#wanted.filter(({ id, stamp }) => this.#known.get(id)?.stamp !== stamp);
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    const queue = this.#outdated();
    const readQueued = async () => {
      for (let next = queue.shift(); next; next = queue.shift()) {
        const value = await this.#read(next.id, signal);
        this.#known.set(next.id, { stamp: next.stamp, value });
        this.version += 1;
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, readQueued));
  }
}
