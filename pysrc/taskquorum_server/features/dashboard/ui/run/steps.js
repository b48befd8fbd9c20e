// @ts-check
// Reads a task's steps page by page, and interprets their fields.

import { request } from "../api.js";
import { parseResponse } from "../exact_json.js";
import { now } from "../live.js";
import { asksPerson } from "../parts.js";

/** @typedef {Record<string, any>} Step A row of `GET /tasks/{id}/steps`. */
/** @typedef {Record<string, any>} Task A task as the API returns it. */
/** @typedef {Record<string, number>} Cost */

/**
 * @typedef {object} Journal
 * @property {string} version Changes when a retry or a checkpoint deletes steps.
 * @property {number} generation
 * @property {number} after The number of the last step that was read.
 * @property {boolean} isComplete
 * @property {Map<string, Step>} steps By identity.
 * @property {Map<string, unknown>} inputs The inputs that were too large for their step's notes, by key.
 * @property {Record<string, any>} notes
 */

/**
 * Reads JSON from this node's own state.
 * @param {string} path
 * @param {Record<string, unknown>} query
 * @param {AbortSignal} signal
 */
export async function read(path, query, signal) {
  const response = await request("GET", path, { query: { ...query, consistency: "local" }, signal });
  return parseResponse(await response.text());
}

/** @param {Step} step */
export const identityOf = (step) => JSON.stringify([step.name, step.key, step.n]);

/**
 * Adds one page of newer steps to a journal. It starts again if steps were deleted.
 * @param {string} id
 * @param {Journal | null} known
 * @param {AbortSignal} signal
 * @returns {Promise<Journal>}
 */
export async function readSteps(id, known, signal) {
  const page = await read(`/tasks/${id}/steps`, { after: known?.after ?? 0 }, signal);
  const version = `${page.submit_revision} ${page.generation}`;
  if (known && known.version !== version) return readSteps(id, null, signal);
  const [steps, inputs] = [known?.steps ?? new Map(), known?.inputs ?? new Map()];
  for (const step of page.items) {
    if (step.notes?.is_input) inputs.set(step.key, step.result);
    else steps.set(identityOf(step), step);
  }
  // The cluster's clock differs from the wall clock by the time for which the cluster had no leader.
  for (const step of steps.values())
    if (step.until_cluster_us) step.until_ms = now() + (step.until_cluster_us - page.cluster_us) / 1000;
  const after = page.next_after ?? page.items.at(-1)?.number ?? known?.after ?? 0;
  return { version, generation: page.generation, after, isComplete: page.next_after === null, steps, inputs, notes: page.notes };
}

/**
 * Returns the name that a step has in the task's output. The URL uses it too, because a step's number changes with its status.
 * @param {Step} step
 * @param {number} generation
 */
export function labelOf({ name, key, n }, generation) {
  return `${key && `${key.replace(/\/$/, "")}/`}${name}${n ? `#${n + 1}` : ""}${generation ? `@${generation + 1}` : ""}`;
}

/**
 * Returns the key and the count that distinguish a step from others with its name.
 * @param {Step} step
 */
export function suffixOf({ key, n, kind, parent }) {
  // The SDK ends a question's key with "?", and starts the key of a nested call with the path of the enclosing step.
  const own = parent ? key.replace(/^.*#\d+\//s, "") : key;
  const shown = kind === "question" || kind === "signal" ? own.replace(/\?$/, "") : own;
  return `${shown ? ` [${shown}]` : ""}${n ? ` #${n + 1}` : ""}`;
}

/** @param {Step} step */
export const kindOf = (step) => step.kind ?? (step.child_id ? "child" : step.until_cluster_us ? "sleep" : "step");

/** @param {Step} step */
export const hasOutcome = (step) => step.status === "completed" || step.status === "failed";

/**
 * Returns a number from a step's notes, which any SDK can fill with anything.
 * @param {Step} step
 * @param {string} name
 * @returns {number | null}
 */
export const noted = (step, name) => (Number.isFinite(step.notes?.[name]) ? step.notes[name] : null);

/**
 * Returns when a step started and ended, in milliseconds. The end is null while the step is unfinished.
 * @param {Step} step
 * @returns {[number, number | null]}
 */
export function spanOf(step) {
  const at = Date.parse(step.at);
  const start = noted(step, "start_ms") ?? (step.question ? Date.parse(step.question.asked_at) : at);
  if (!hasOutcome(step)) return [start, step.cancelled_after === undefined ? null : Math.max(start, at)];
  const isTimed = noted(step, "start_ms") !== null && ["step", "effect"].includes(step.kind);
  return [start, isTimed ? start + (noted(step, "duration_ms") ?? 0) : Math.max(start, at)];
}

/**
 * Returns a step's status and its tone. The stored status alone can be out of date: a sleep stays `sleeping` until the task runs
 * again, and a step stays `open` when its task ends.
 * @param {Step} step
 * @param {boolean} hasTaskStopped
 * @param {number} nowMs The current time, or the time at which the task ended.
 * @returns {[string, string]}
 */
export function statusOf(step, hasTaskStopped, nowMs) {
  if (step.timed_out) return ["timed out", "idle"];
  if (step.status === "completed") return [step.kind === "question" ? "answered" : "completed", "good"];
  if (step.status === "failed") return ["failed", "bad"];
  if (step.cancelled_after !== undefined) return ["cancelled", "idle"];
  if (step.status === "sleeping" && step.until_ms <= nowMs) return ["completed", "good"];
  if (hasTaskStopped) return [step.status === "begun" ? "outcome unknown" : "unfinished", "idle"];
  if (step.status === "sleeping") return ["sleeping", "wait"];
  if (step.status === "asked")
    return step.question && !asksPerson(step.question) ? ["awaiting signal", "idle"] : ["waiting", "wait"];
  return step.reopened ? ["reopened", "wait"] : ["running", "busy"];
}

/** @param {Task} task */
const lastEpoch = (task) => task.events?.findLast((/** @type {any} */ event) => event.type === "assigned")?.epoch;

/**
 * Returns the step whose error ended the task's latest attempt, followed by the nested step that raised the error, if any.
 * @param {Task} task
 * @param {Journal} journal
 * @returns {Step[]}
 */
export function raisingSteps(task, { steps, notes: { raised_by: raised } }) {
  const found =
    raised && raised.epoch === lastEpoch(task)
      ? [raised, raised.inner].map((one) => one && steps.get(identityOf(one)))
      : [[...steps.values()].find((one) => one.status === "failed" && one.reopens_at_retry)];
  return found.filter((step) => step && step.status !== "completed");
}

/** @typedef {{step: Step, code: string, message: string, isFatal: boolean, differences?: string[][], has_more?: boolean}} Mismatch */

/**
 * Returns the step that the task's replay error or warning is about, unless that step has been recorded again since.
 * @param {Task} task
 * @param {Journal} journal
 * @returns {Mismatch | null}
 */
export function mismatchOf(task, { steps, notes: { mismatch } }) {
  const step = mismatch && steps.get(identityOf(mismatch));
  if (!step || step.epoch > mismatch.epoch) return null;
  const failure = task.status === "failed" ? task.error : null;
  const report = [failure, ...(task.warnings ?? [])].find(
    (one) => one?.code === mismatch.code && one.message.includes(mismatch.message),
  );
  return report ? { ...mismatch, step, message: report.message, isFatal: report === failure } : null;
}

/**
 * Adds costs up by unit.
 * @param {(Cost | undefined)[]} costs
 * @returns {Cost}
 */
export function sum(costs) {
  const total = new Map();
  for (const cost of costs)
    for (const [unit, amount] of Object.entries(cost ?? {})) total.set(unit, (total.get(unit) ?? 0) + amount);
  return Object.fromEntries(total);
}
