// @ts-check
// Loads one page of a session, with the tasks and the costs of its turns.

import { enc, Problem, request } from "../api.js";
import { parseResponse } from "../exact_json.js";
import { tenant } from "../route.js";

/** @import { Task } from "../run/steps.js" */
/** @typedef {{task: Task, cost: Record<string, any>}} Turn */
/** @typedef {Awaited<ReturnType<typeof load>>} Page */

const PAGE_ITEMS = 20;
const TASK_ID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

/** @type {Map<string, Turn | null>} The turns of the last load. A deleted one is null. */
let known = new Map();

/** @type {(message: any) => boolean} */
export const isMessage = (message) =>
  Array.isArray(message?.parts) && message.parts.every((/** @type {any} */ part) => typeof part?.type === "string");

/** @type {(item: any) => boolean} */
export const isRecord = (item) => item?.chat === 1 && Array.isArray(item.messages) && item.messages.every(isMessage);

/**
 * @param {string} path
 * @param {object} query
 * @param {AbortSignal} signal
 */
async function read(path, query, signal) {
  const options = { query: { ...query, consistency: "local" }, signal, headers: { "Taskquorum-Blob-Member": "$blob" } };
  return parseResponse(await (await request("GET", path, options)).text());
}

/**
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {Promise<[string, Turn | null]>}
 */
async function readTurn(id, signal) {
  const earlier = known.get(id);
  if (earlier === null || earlier?.task.status === "completed") return [id, earlier];
  try {
    const task = await read(`/tasks/distributed/${id}`, {}, signal);
    return [id, { task, cost: await read(`/tasks/${id}/cost`, {}, signal) }];
  } catch (error) {
    if (error instanceof Problem && error.status === 404) return [id, null];
    throw error;
  }
}

/**
 * Returns the task and the cost of each turn, by id.
 * @param {string[]} ids
 * @param {AbortSignal} signal
 */
export async function readTurns(ids, signal) {
  known = new Map(await Promise.all(ids.map((id) => readTurn(id, signal))));
  return known;
}

/**
 * @param {import("../route.js").Place} place
 * @param {AbortSignal} signal
 */
export async function load({ id, query: { before, cursor } }, signal) {
  const path = `/sessions/${enc(String(id))}`;
  // Read the session first. A turn that ends in between then has its record among the items.
  const session = await read(path, { tenant: tenant() }, signal);
  let page = await read(`${path}/items`, { tenant: tenant(), last: PAGE_ITEMS, before }, signal);
  /** @type {any[]} */
  const items = page.items;
  while (page.more && items.length < PAGE_ITEMS) {
    page = await read(`${path}/items`, { tenant: tenant(), after: page.last_number, before }, signal);
    items.push(...page.items);
  }
  const firstNumber = page.last_number - items.length + 1;
  const records = items.filter(isRecord);
  const recorded = records.map((record) => record.turn).filter((turn) => typeof turn === "string" && TASK_ID.test(turn));
  const search = { tenant: tenant(), session: id, limit: PAGE_ITEMS, brief: true, cursor };
  const listed = records.length === 0 ? await read("/tasks/distributed", search, signal) : null;
  /** @type {string[]} */
  const others = listed?.items.map((/** @type {Task} */ task) => task.id).reverse() ?? (before ? [] : session.recent_turns);
  const unrecorded = others.filter((turn) => !recorded.includes(turn));
  const turns = await readTurns([...recorded, ...unrecorded], signal);
  return {
    session,
    items,
    firstNumber,
    hasEarlier: firstNumber > session.last_number - session.item_count + 1,
    /** @type {any[]} */
    held: page.held ?? [],
    turns,
    unrecorded: unrecorded.flatMap((turn) => turns.get(turn) ?? []),
    /** @type {string | null} */
    nextCursor: listed?.next_cursor ?? null,
  };
}
