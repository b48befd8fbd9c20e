// @ts-check
// Loads the tasks of a run: its root, the children that are expanded, and the path to the selection and to the root cause.

import { find, Problem, request } from "../api.js";
import { ENDED } from "../parts.js";
import { labelOf, mismatchOf, raisingSteps, read, readSteps, sum } from "./steps.js";
import { newTimelines } from "./timelines.js";
import { placeOf } from "./turn.js";

/** @import { Cost, Journal, Task } from "./steps.js" */
/** @typedef {{task: Task, journal: Journal | null}} Loaded A task with its events, children and steps. */
/** @typedef {{task: string, step: string | null}} Selection A task's id, and the label of one of its steps. */
/** @typedef {{id: string, attempt: string | undefined, why: any, log: Record<string, string>[]}} Focus */

/** A task's children are expanded at first if it has at most this many, until `EXPANDED_MAX` tasks are loaded. */
const FEW_CHILDREN = 6;
const EXPANDED_MAX = 16;
const DEPTH_MAX = 64;
const FAILED = new Set(["failed", "parked"]);

/** The statuses in which an agent holds the task. */
export const HELD = new Set(["assigned", "running", "cancelling"]);

/** @param {Task} task */
export const needsCaller = (task) => Boolean(task.awaited_by) && task.status !== "parked";

/** @param {Task} task */
export const hasStopped = (task) => ENDED.has(task.status) || task.status === "parked";

/** @param {Task} task */
export const mayHaveRows = (task) => Boolean(task.steps || task.join);

export class Run {
  /** @type {Map<string, Loaded>} */
  tasks = new Map();
  /** @type {Map<string, boolean>} Whether a row is expanded, by its key. Tasks are collapsed by default, and steps expanded. */
  expanded = new Map();
  /** @type {Map<string, Record<string, any>>} The responses of `/cost`, each with the revision of its task. */
  costs = new Map();
  /** @type {Map<string, Task>} The collapsed tasks on screen whose total cost may include descendants. */
  wantedCosts = new Map();
  /** The events of the tasks that are listed by their parents but not loaded. */
  timelines = newTimelines();
  /** @type {Selection | null} The step or task whose own error failed the run. */
  cause = null;
  /** @type {Focus | null} The log and the explanation of the selected task. */
  focus = null;
  /** @type {any} The explanation of the root's status. */
  why = null;
  /** @type {import("./turn.js").TurnPlace | null} Null unless the root is a turn. */
  turn = null;
  /** Changes whenever the rows must be computed again. */
  version = 0;
  /** @type {Set<string>} The tasks that the current load has read. */
  #fresh = new Set();
  #revealed = "";

  /** @param {string} id */
  constructor(id) {
    this.id = id;
  }

  get root() {
    return /** @type {Loaded} */ (this.tasks.get(this.id)).task;
  }

  get currency() {
    return this.costs.get(this.id)?.currency ?? "";
  }

  /**
   * Returns false for a task that only its caller can run again, and for a turn whose session would refuse a retry.
   * @param {Task} task
   */
  mayRetry(task) {
    return !needsCaller(task) && (!task.session || this.turn?.isRetryable === true);
  }

  get isPartial() {
    return [...this.#fresh].some((id) => this.tasks.get(id)?.journal?.isComplete === false);
  }

  /**
   * Returns what the URL selects. Without a selection, a failed run opens at its root cause.
   * @param {Record<string, string>} query
   * @returns {Selection}
   */
  selection(query) {
    if (query.task || query.step || query.attempt) return { task: query.task ?? this.id, step: query.step ?? null };
    return this.cause ?? { task: this.id, step: null };
  }

  /**
   * Returns the cost of a task with its descendants, as far as it is known.
   * @param {Task} task
   * @returns {Cost}
   */
  costOf(task) {
    return this.costs.get(task.id)?.total ?? sum([task.cost, task.steps?.cost]);
  }

  /**
   * Notes that a collapsed task is on screen. Returns true if its total cost has yet to be loaded.
   * @param {Task} task
   */
  wantCost(task) {
    const siblings = this.tasks.get(task.parent_task_id)?.task.children?.length ?? 0;
    const hasGrandchildren = this.costs.get(task.parent_task_id)?.tasks > 1 + siblings;
    if (!hasGrandchildren || !mayHaveRows(task) || this.wantedCosts.has(task.id)) return false;
    this.wantedCosts.set(task.id, task);
    return !this.costs.has(task.id);
  }

  /**
   * @param {Record<string, string>} query
   * @param {AbortSignal} signal
   */
  async load(query, signal) {
    this.#fresh = new Set();
    const { task } = await this.#read(this.id, signal);
    this.id = task.id; // The URL may spell the id in upper case.
    this.turn = task.session ? await placeOf(task, this.turn, signal) : null;
    this.cause = FAILED.has(task.status) ? await this.#findCause(signal) : null;
    const wanted = this.selection(query).task;
    const selected = (await this.#reveal(wanted, signal)) ? wanted : this.id;
    const wantedCosts = [...this.wantedCosts.values()];
    this.wantedCosts.clear();
    const [why, focusedWhy, log] = await Promise.all([
      find(`/tasks/${this.id}/explain`, {}, signal),
      selected === this.id ? null : find(`/tasks/${selected}/explain`, {}, signal),
      readLog(selected, query.attempt, signal),
      this.#readExpanded(task, signal),
      ...wantedCosts.map((one) => this.#readCost(one, signal)),
    ]);
    this.why = why;
    this.focus = { id: wanted, attempt: query.attempt, why: focusedWhy ?? why, log };
    this.version += 1;
  }

  /**
   * Reads a task, unless this load has read it or `listed` shows that it has not changed.
   * @param {string} id
   * @param {AbortSignal} signal
   * @param {Task} [listed]
   * @returns {Promise<Loaded>}
   */
  async #read(id, signal, listed) {
    const known = this.tasks.get(id);
    const isUnchanged = listed && ENDED.has(listed.status) && listed.revision === known?.task.revision;
    if (known && (this.#fresh.has(id) || (isUnchanged && known.journal?.isComplete !== false))) return known;
    const task = await read(`/tasks/distributed/${encodeURIComponent(id)}`, { include: "events,children" }, signal);
    const [journal] = await Promise.all([
      task.steps ? readSteps(task.id, known?.journal ?? null, signal) : null,
      this.#readCost(task, signal),
    ]);
    this.#fresh.add(task.id);
    this.tasks.set(task.id, { task, journal });
    return { task, journal };
  }

  /**
   * @param {Task} task
   * @param {AbortSignal} signal
   */
  async #readCost(task, signal) {
    if (ENDED.has(task.status) && this.costs.get(task.id)?.revision === task.revision) return;
    const cost = await find(`/tasks/${task.id}/cost`, { consistency: "local" }, signal);
    if (cost) this.costs.set(task.id, { ...cost, revision: task.revision });
  }

  /**
   * @param {Task} task
   * @param {AbortSignal} signal
   */
  async #readExpanded(task, signal) {
    /** @type {Task[]} */
    const children = task.children ?? [];
    for (const child of children.length <= FEW_CHILDREN ? children : []) {
      if (mayHaveRows(child) && !this.expanded.has(child.id) && this.expanded.size < EXPANDED_MAX)
        this.expanded.set(child.id, true);
    }
    const open = children.filter((child) => this.expanded.get(child.id));
    await Promise.all(open.map(async (child) => this.#readExpanded((await this.#read(child.id, signal, child)).task, signal)));
  }

  /**
   * Reads a task and its ancestors, and expands them when the task is newly selected. Returns false if it is not in this run.
   * @param {string} id
   * @param {AbortSignal} signal
   */
  async #reveal(id, signal) {
    const path = [];
    try {
      for (let at = id; at !== this.id; at = (await this.#read(at, signal)).task.parent_task_id) {
        if (!at || path.push(at) > DEPTH_MAX) return false;
      }
    } catch (error) {
      if (error instanceof Problem && [400, 404, 422].includes(error.status)) return false;
      throw error;
    }
    if (this.#revealed !== id) for (const one of path) if (one !== id || !this.expanded.has(id)) this.expanded.set(one, true);
    this.#revealed = id;
    return true;
  }

  /**
   * Follows the error from the root down to the step or task that raised it.
   * @param {AbortSignal} signal
   * @returns {Promise<Selection>}
   */
  async #findCause(signal) {
    let { task, journal } = await this.#read(this.id, signal);
    for (let depth = 0; depth < DEPTH_MAX && FAILED.has(task.status); depth++) {
      const mismatch = journal && mismatchOf(task, journal);
      const step = mismatch?.isFatal ? mismatch.step : journal && raisingSteps(task, journal).at(-1);
      const child = task.children?.find((/** @type {Task} */ one) => one.id === step?.child_id);
      const next = task.error?.cause?.task_id ?? child?.id;
      if (!next) return { task: task.id, step: journal && step ? labelOf(step, journal.generation) : null };
      ({ task, journal } = await this.#read(next, signal, child));
    }
    return { task: task.id, step: null };
  }
}

/**
 * @param {string} id
 * @param {string | undefined} attempt
 * @param {AbortSignal} signal
 * @returns {Promise<Record<string, string>[]>}
 */
async function readLog(id, attempt, signal) {
  const text = await request("GET", `/tasks/${id}/logs`, { query: { consistency: "local", attempt }, signal }).then(
    (response) => response.text(),
    () => "",
  );
  return text.split("\n").flatMap((line) => (line ? [JSON.parse(line)] : []));
}
