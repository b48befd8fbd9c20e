// @ts-check
// Derives a task's attempts from its events.

/** @import { Task } from "./steps.js" */

/**
 * @typedef {object} Attempt
 * @property {number} number
 * @property {number} epoch
 * @property {string} agent
 * @property {number} start
 * @property {number | null} end
 * @property {string} outcome
 * @property {boolean} hasFailed
 * @property {boolean} isReplay Whether it continued after a wait.
 */

/** A task keeps this many events. Beyond that, it drops those in the middle. */
export const EVENTS_MAX = 64;
const WITHIN_ATTEMPT = new Set(["started", "progressed", "expanded", "cancelling"]);
const WAITS = new Set(["waiting", "suspended", "blocked"]);
const FAILURES = new Set(["failed", "parked", "revoked", "timed_out", "delayed"]);
/** @type {Record<string, string>} */
const REASONS = {
  calls: "waited for children",
  input: "waited for an answer",
  sleep: "slept",
  budget: "waited for budget",
  resumed: "suspended",
  rate_limited: "waited for a rate limit",
};

/**
 * @param {Task} task
 * @returns {Attempt[]}
 */
export function attemptsOf(task) {
  /** @type {Record<string, any>[]} */
  const events = task.events ?? [];
  const dropped = task.attempts - events.filter((event) => event.type === "assigned").length;
  /** @type {Attempt[]} */
  const attempts = [];
  let hasWaited = false;
  for (const [index, { type, at, epoch, agent_id: agent, reason }] of events.entries()) {
    const [last, time] = [attempts.at(-1), Date.parse(at)];
    if (dropped > 0 && index === EVENTS_MAX / 2 && last?.end === null)
      Object.assign(last, { end: last.start, outcome: "unknown" });
    if (type === "assigned") {
      const number = attempts.length + 1 + (index >= EVENTS_MAX / 2 ? dropped : 0);
      attempts.push({ number, epoch, agent, start: time, end: null, outcome: "running", hasFailed: false, isReplay: hasWaited });
    } else if (last?.end === null && !WITHIN_ATTEMPT.has(type)) {
      hasWaited = WAITS.has(type) || Object.hasOwn(REASONS, reason);
      const words = `${type === "delayed" ? "failed" : type.replaceAll("_", " ")}${reason ? `: ${reason}` : ""}`;
      const hasFailed = FAILURES.has(type) && !hasWaited;
      Object.assign(last, { end: time, outcome: hasFailed ? words : (REASONS[reason] ?? words), hasFailed });
    }
  }
  return attempts;
}
