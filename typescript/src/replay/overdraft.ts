// Decides when a step without an estimate must ask the cluster before it starts, because a budget is overdrawn.

/**
 * Follows the responses to one attempt's records. A function that has been told to stop, by `budget_exhausted` or a cancellation,
 * gets one chance to save its work. Its steps then run until one of them reports a cost.
 */
export class Overdraft {
  stopsSteps = false;
  #hasHadChance = false;

  onRecorded(isOverdrawn: boolean, hasPaid: boolean): void {
    if (hasPaid || !this.#hasHadChance) this.stopsSteps = isOverdrawn;
  }

  allowSaving(): void {
    if (!this.#hasHadChance) this.stopsSteps = false;
    this.#hasHadChance = true;
  }
}
