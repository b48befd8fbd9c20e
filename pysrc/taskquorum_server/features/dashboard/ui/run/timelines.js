// @ts-check
// Reads the events of tasks that a parent or a graph lists without them.

import { find } from "../api.js";
import { Lookups } from "../lookups.js";

/** @typedef {Lookups<Record<string, any>[]>} Timelines */

const PAUSE_MS = 500;

/** @returns {Timelines} */
export const newTimelines = () => new Lookups(readEvents, PAUSE_MS);

/**
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function readEvents(id, signal) {
  const timeline = await find(`/tasks/${id}/events`, { consistency: "local" }, signal);
  return timeline?.items ?? null;
}

/**
 * Asks for the events of these tasks, most important first.
 * @param {Timelines} timelines
 * @param {Record<string, any>[]} tasks
 */
export function wantTimelines(timelines, tasks) {
  timelines.want(tasks.map((task) => ({ id: task.id, stamp: stampOf(task) })));
}

/** @param {Record<string, any>} task A task, or a node of a graph, which has no revision. */
function stampOf(task) {
  // Each progress report of a running task raises its revision, but adds no event.
  if (task.status === "running") return `running ${task.epoch}`;
  return `${task.status} ${task.revision} ${task.completed_at}`;
}
