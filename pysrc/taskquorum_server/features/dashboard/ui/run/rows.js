// @ts-check
// Turns the loaded tasks and steps of a run into the rows of its tree.

import { now } from "../live.js";
import { statusName, toneOf } from "../parts.js";
import { attemptsOf } from "./attempts.js";
import { emittingSteps } from "./output.js";
import { periodsOf } from "./periods.js";
import { identityOf, kindOf, labelOf, mismatchOf, raisingSteps, spanOf, statusOf, suffixOf, sum } from "./steps.js";
import { hasStopped, mayHaveRows } from "./store.js";

/** @import { Cost, Mismatch, Step, Task } from "./steps.js" */
/** @import { Run, Selection } from "./store.js" */
/** @import { Attempt } from "./attempts.js" */
/** @import { Period } from "./periods.js" */

/**
 * A task or a step. An awaited child is both: `task` is the child, and `step` is its parent's record of it.
 * @typedef {object} Row
 * @property {string} key
 * @property {Task} task The task itself, or the task that the step belongs to.
 * @property {string | null} label The step's label, or null for a task.
 * @property {Step | null} step Null also for a step that is emitting output and has no record yet.
 * @property {string} kind
 * @property {string} name
 * @property {string} suffix
 * @property {string} status
 * @property {string} tone
 * @property {number} start
 * @property {number | null} end
 * @property {Attempt[]} attempts
 * @property {Period[]} periods A task's waits and attempts. A step has none.
 * @property {boolean} hasOwnEvents Whether the task was loaded with its events, so that they need no request of their own.
 * @property {Cost} cost The cost including everything below the row.
 * @property {Row[]} children
 * @property {Row | null} parent
 * @property {Mismatch} [mismatch] The replay error or warning that is about this step.
 * @property {number} depth
 * @property {boolean | null} isExpanded Null if there is nothing below the row.
 */

/** @param {Selection} selection */
export const keyOf = ({ task, step }) => (step === null ? task : `${task} ${step}`);

/**
 * Returns the row of the task that recorded a row's step.
 * @param {Row} row
 */
export function ownerOf(row) {
  let owner = row.parent;
  while (owner && owner.label !== null) owner = owner.parent;
  return owner;
}

/**
 * Returns the rows that are not inside a collapsed row, in order, and all rows by key.
 * @param {Run} run
 */
export function rowsOf(run) {
  /** @type {Row[]} */
  const visible = [];
  /** @type {Map<string, Row>} */
  const byKey = new Map();
  /** @type {(row: Row, isVisible: boolean) => void} */
  const visit = (row, isVisible) => {
    byKey.set(row.key, row);
    if (isVisible) visible.push(row);
    if (row.label !== null && row.children.length) row.isExpanded = run.expanded.get(row.key) ?? true;
    for (const child of row.children.sort(inOrder)) {
      [child.parent, child.depth] = [row, row.depth + 1];
      visit(child, isVisible && row.isExpanded === true);
    }
    if (row.label !== null && row.children.length) row.cost = sum([row.cost, ...row.children.map((child) => child.cost)]);
  };
  visit(taskRow(run, run.root, null), true);
  return { visible, byKey };
}

/** @type {(a: Row, b: Row) => number} */
const inOrder = (a, b) => a.start - b.start || (a.step && b.step ? a.step.n - b.step.n || a.step.number - b.step.number : 0);

/**
 * @param {Run} run
 * @param {Task} listed The task as its parent lists it, without events and children.
 * @param {Step | null} step
 * @returns {Row}
 */
function taskRow(run, listed, step) {
  const loaded = run.tasks.get(listed.id)?.task;
  const isCurrent = loaded !== undefined && loaded.revision >= listed.revision;
  /** @type {Task} */
  const task = isCurrent ? loaded : { ...listed, events: run.timelines.get(listed.id) ?? undefined };
  const children = loaded ? childRows(run, task, loaded.children ?? []) : [];
  const isExpandable = isCurrent ? children.length > 0 : mayHaveRows(task);
  const stoppedAt = task.completed_at ?? (hasStopped(task) ? task.events?.at(-1)?.at : null);
  const end = stoppedAt ? Date.parse(stoppedAt) : null;
  return {
    key: task.id,
    task,
    label: null,
    step,
    kind: "task",
    name: task.name ?? step?.name ?? task.task_type,
    suffix: step ? suffixOf(step) : "",
    status: statusName(task).replaceAll("_", " "),
    tone: toneOf(statusName(task)),
    start: (step?.notes?.start_ms && spanOf(step)[0]) || Date.parse(task.created_at),
    end,
    attempts: attemptsOf(task),
    periods: periodsOf(task, end),
    hasOwnEvents: isCurrent,
    cost: run.costOf(task),
    children,
    parent: null,
    depth: 0,
    isExpanded: isExpandable ? (run.expanded.get(task.id) ?? task.id === run.id) : null,
  };
}

/**
 * @param {Run} run
 * @param {Task} task
 * @param {Task[]} listed The task's children.
 */
function childRows(run, task, listed) {
  const journal = run.tasks.get(task.id)?.journal;
  const children = new Map(listed.map((child) => [child.id, child]));
  const raising = journal && task.error ? raisingSteps(task, journal) : [];
  const mismatch = journal && mismatchOf(task, journal);
  const labels = new Set();
  /** @type {Map<string, Row>} */
  const rows = new Map();
  for (const [identity, stored] of journal?.steps ?? []) {
    // A step that failed its attempt is reopened for the next one, which removes its error.
    /** @type {Step} */
    const step = raising.includes(stored) ? { error: task.error, ...stored, status: "failed", ended_attempt: true } : stored;
    const child = children.get(step.child_id);
    children.delete(step.child_id);
    let label = labelOf(step, journal?.generation ?? 0);
    while (labels.has(label)) label += "'"; // A step named "a#2" has the label of the second step named "a".
    labels.add(label);
    const row = child ? taskRow(run, child, step) : stepRow(task, label, step);
    rows.set(identity, mismatch?.step === stored ? { ...row, mismatch, tone: mismatch.isFatal ? "bad" : "wait" } : row);
  }
  const top = [...children.values()].map((child) => taskRow(run, child, null));
  for (const row of rows.values()) {
    const outer = row.step?.parent && rows.get(identityOf(row.step.parent));
    (outer && outer !== row ? outer.children : top).push(row);
  }
  for (const label of emittingSteps(task).filter((one) => !labels.has(one))) {
    const began = attemptsOf(task).at(-1)?.start ?? now();
    const start = top.reduce((latest, row) => Math.max(latest, row.end ?? row.start), began);
    top.push({ ...stepRow(task, label, { name: label, key: "", n: 0, status: "open" }), step: null, start });
  }
  return top;
}

/**
 * @param {Task} task
 * @param {string} label
 * @param {Step} step
 * @returns {Row}
 */
function stepRow(task, label, step) {
  const [status, tone] = statusOf(step, hasStopped(task), task.completed_at ? Date.parse(task.completed_at) : now());
  let [start, end] = spanOf(step);
  if (end === null && status === "completed") end = Math.max(start, step.until_ms);
  if (end === null && hasStopped(task)) end = Math.max(start, Date.parse(task.completed_at ?? step.at));
  return {
    key: keyOf({ task: task.id, step: label }),
    task,
    label,
    step,
    kind: kindOf(step),
    name: step.question?.prompt || step.question?.signal || step.name,
    suffix: suffixOf(step),
    status,
    tone,
    start,
    end,
    attempts: [],
    periods: [],
    hasOwnEvents: true,
    cost: step.cost ?? {},
    children: [],
    parent: null,
    depth: 0,
    isExpanded: null,
  };
}
