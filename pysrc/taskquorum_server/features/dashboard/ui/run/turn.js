// @ts-check
// Finds a turn's place in its session.

import { enc, get } from "../api.js";

/** @import { Task } from "./steps.js" */
/** @typedef {{newest: string, isRetryable: boolean, previous?: string, next?: string}} TurnPlace */

const PAGES_MAX = 50;

/**
 * @param {Task} task
 * @param {TurnPlace | null} known The previous result, whose neighbours stay valid until the session has a new turn.
 * @param {AbortSignal} signal
 * @returns {Promise<TurnPlace>}
 */
export async function placeOf(task, known, signal) {
  const session = await get(`/sessions/${enc(task.session)}`, { tenant: task.tenant, consistency: "local" }, signal);
  const neighbours = known?.newest === session.newest_turn ? known : await neighboursOf(task, signal);
  // The retry of a turn that has expanded into children runs only those children again.
  const retriesChildren = Boolean(task.join) && session.newest_turn === task.id && !session.deleting;
  return { ...neighbours, newest: session.newest_turn, isRetryable: retriesChildren || session.retryable_turn === task.id };
}

/**
 * @param {Task} task
 * @param {AbortSignal} signal
 */
async function neighboursOf({ id, tenant, session }, signal) {
  const query = { tenant, session, brief: true, limit: 200, consistency: "local", cursor: null };
  /** @type {string[]} */
  const newestFirst = [];
  for (let count = 0; count < PAGES_MAX; count++) {
    const page = await get("/tasks/distributed", query, signal);
    newestFirst.push(...page.items.map((/** @type {Task} */ turn) => turn.id));
    query.cursor = page.next_cursor;
    if (query.cursor === null || newestFirst.slice(0, -1).includes(id)) break;
  }
  const position = newestFirst.indexOf(id);
  return position < 0 ? {} : { previous: newestFirst[position + 1], next: newestFirst[position - 1] };
}
