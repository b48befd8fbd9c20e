// Numbers the requests of one attempt. The cluster ignores a request whose number is not above the last one that it has applied.

export class Sequence {
  #last = 0;

  /** Returns a number above all earlier ones, and above the one that the cluster has `stored`. */
  next(stored = 0): number {
    this.#last = Math.max(this.#last, stored) + 1;
    return this.#last;
  }
}
