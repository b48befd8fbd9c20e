// @ts-check
// Divides a task's life into its attempts and its waits.

import { duration } from "../format.js";
import { attemptsOf, EVENTS_MAX } from "./attempts.js";

/** @import { Task } from "./steps.js" */

/** @typedef {"work" | "failed" | "dependency" | "claim" | "budget" | "agent" | "retry" | "children" | "other" | "unknown"} Kind */
/** @typedef {{kind: Kind, label: string}} Activity */
/** @typedef {Activity & {start: number, end: number | null, agent?: string, attempt?: number}} Period Only attempts have an agent. */

/** @type {Record<Kind, string>} */
export const LABELS = {
  work: "Working",
  failed: "Failed attempt",
  dependency: "Waiting for a dependency",
  claim: "Waiting for a claim",
  budget: "Waiting for a budget",
  agent: "Waiting for an agent",
  retry: "Waiting to retry",
  children: "Waiting for children",
  other: "Other wait",
  unknown: "No details",
};

/** @type {(kind: Kind, label?: string) => Activity} */
const activity = (kind, label = LABELS[kind]) => ({ kind, label });

/** The wait that an event starts, by its type and reason, or else by its type. Null means that the task stops waiting. */
const WAITS = new Map([
  ["blocked", activity("dependency")],
  ["blocked earlier_run", activity("dependency", "Waiting for an earlier run")],
  ["ready", activity("agent")],
  ["admitted", activity("agent")],
  ["held_back", activity("other")],
  ["held_back claim", activity("claim")],
  ["held_back stopping", activity("claim")],
  ["held_back lock", activity("claim", "Waiting for a lock")],
  ["held_back budget", activity("budget")],
  ["held_back quota", activity("other", "Waiting for a quota")],
  ["held_back negotiation", activity("agent", "Waiting for bids")],
  ["held_back reuse", activity("other", "Waiting for an equal task")],
  ["held_back isolation", activity("agent")],
  ["delayed", activity("retry")],
  ["delayed sleep", activity("other", "Sleeping")],
  ["delayed not_before", activity("other", "Waiting for its start time")],
  ["waiting", activity("children")],
  ["suspended", activity("other", "Waiting for an answer")],
  ["suspended signal", activity("other", "Waiting for a signal")],
  ["assigned", null],
  ["completed", null],
  ["failed", null],
  ["skipped", null],
  ["cancelled", null],
  ["parked", null],
]);

/**
 * Returns whether the task only groups its children, and never runs on an agent.
 * @param {Task} task
 */
export const isGraph = (task) => Boolean(task.join) && !task.attempts;

/**
 * Returns the waits of a task, followed by its attempts.
 * @param {Task} task
 * @param {number | null} stoppedAt
 * @returns {Period[]}
 */
export function periodsOf(task, stoppedAt) {
  const periods = task.events ? [...waitsOf(task.events), ...workOf(task)] : outlineOf(task);
  return periods.map((period) => ({ ...period, end: period.end ?? stoppedAt }));
}

/** @param {Record<string, any>[]} events */
function waitsOf(events) {
  /** @type {Period[]} */
  const waits = [];
  for (const [index, event] of events.entries()) {
    const precedesDroppedEvents = events.length > EVENTS_MAX && index === EVENTS_MAX / 2;
    const next = precedesDroppedEvents ? activity("unknown") : waitAfter(event);
    if (next === undefined) continue;
    const time = Date.parse(event.at);
    const last = waits.at(-1);
    if (last?.end === null) last.end = time;
    if (next) waits.push({ ...next, start: time, end: null });
  }
  return waits.filter((wait) => wait.end !== wait.start);
}

/**
 * Returns undefined for an event that changes nothing.
 * @param {Record<string, any>} event
 */
function waitAfter({ type, reason }) {
  // The scheduler is reminded of a task that stays where it is in the queue.
  if (type === "ready" && reason === "again") return undefined;
  return WAITS.get(`${type} ${reason}`) ?? WAITS.get(type);
}

/**
 * @param {Task} task
 * @returns {Period[]}
 */
function workOf(task) {
  return attemptsOf(task).map(({ hasFailed, start, end, agent, number }) => ({
    ...activity(hasFailed ? "failed" : "work"),
    start,
    end,
    agent,
    attempt: number,
  }));
}

/**
 * Without its events, only a task's last attempt is known.
 * @param {Task} task
 * @returns {Period[]}
 */
function outlineOf(task) {
  const created = Date.parse(task.created_at);
  if (isGraph(task)) return [{ ...activity("children"), start: created, end: null }];
  const before = { ...activity("unknown"), start: created, end: null };
  if (!task.started_at || !task.assigned_agent_id) return [before];
  const start = Date.parse(task.started_at);
  const work = activity(task.status === "failed" ? "failed" : "work");
  return [
    { ...before, end: start },
    { ...work, start, end: null, agent: task.assigned_agent_id, attempt: task.attempts },
  ];
}

/** @type {(period: Period, time: number) => number} */
const lengthOf = (period, time) => Math.max(0, (period.end ?? time) - period.start);

/** @type {(periods: Period[], time: number) => number} Returns the time of all attempts together. */
export const workedMs = (periods, time) =>
  periods.filter((period) => period.agent).reduce((total, period) => total + lengthOf(period, time), 0);

/** @type {(periods: Period[]) => string[]} Returns the agents of the attempts, the latest first. */
export const agentsOf = (periods) => [...new Set(periods.flatMap((period) => period.agent ?? []).reverse())];

/**
 * Adds up the periods that have the same label, the longest total first.
 * @param {Period[]} periods
 * @param {number} time
 */
export function totalsOf(periods, time) {
  /** @type {Map<string, Activity & {ms: number}>} */
  const totals = new Map();
  for (const period of periods) {
    const total = totals.get(period.label) ?? { kind: period.kind, label: period.label, ms: 0 };
    total.ms += lengthOf(period, time);
    totals.set(period.label, total);
  }
  return [...totals.values()].sort((a, b) => b.ms - a.ms);
}

/** @type {(period: Period, time: number) => string} */
export function describe(period, time) {
  const length = duration(lengthOf(period, time));
  if (!period.agent) return `${period.label}: ${length}`;
  const outcome = period.kind === "failed" ? ", failed" : "";
  return `Attempt ${period.attempt} on ${period.agent}: ${length}${outcome}`;
}
