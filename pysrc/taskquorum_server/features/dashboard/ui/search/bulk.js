// @ts-check
// Retries or cancels all tasks that match a filter, after the user has confirmed their number.

import { ask, say } from "../actions.js";
import { send } from "../api.js";
import { h } from "../dom.js";
import { number, plural, short } from "../format.js";
import { facts } from "../parts.js";
import { reload, tenant } from "../route.js";
import { describe, FAILED, UNFINISHED } from "./filter.js";

/** @typedef {import("./filter.js").Filter} Filter */
/** @typedef {keyof typeof ACTIONS} Action */

const BATCH = 1_000;
const PREVIEW_REQUESTS_MAX = 50;

const ACTIONS = {
  retry: {
    statuses: FAILED,
    verb: "Retry",
    past: "Retried",
    effect: "Each matching task that is failed or parked returns to the queue with a full set of attempts.",
  },
  cancel: {
    statuses: UNFINISHED,
    verb: "Cancel",
    past: "Cancelled",
    effect: "Each matching task that has not finished is cancelled, together with its children.",
  },
};

/**
 * Returns the statuses that match the filter and in which the action has an effect.
 * @type {(action: Action, filter: Filter) => string[]}
 */
export const statusesFor = (action, { status }) =>
  ACTIONS[action].statuses.filter((name) => !status || String(status).split(",").includes(name));

let isBusy = false;

/** @type {(action: Action, filter: Filter) => Promise<void>} */
export async function changeAll(action, filter) {
  if (isBusy) return;
  isBusy = true;
  const { verb, effect } = ACTIONS[action];
  const body = { action, tenant: tenant(), filter: { ...filter, status: statusesFor(action, filter) } };
  try {
    const { matched, isExact, createdBefore } = await preview(body);
    if (matched === 0 && isExact) return say(`There is nothing to ${action}. No matching task has a status that allows it.`);
    const tasks = `${isExact ? "" : "at least "}${plural(matched, "task")}`;
    const confirmed = await ask({
      title: `${verb} ${tasks}?`,
      text: [`${effect} Tasks that are submitted from now on are not affected.`],
      fields: [h("div.why", null, facts(describe(filter)))],
      act: `${verb} ${tasks}`,
      danger: action === "cancel",
    });
    if (confirmed !== null) await apply(action, { ...body, filter: { ...body.filter, created_before: createdBefore } });
  } catch (error) {
    say(`The matching tasks could not be counted: ${/** @type {Error} */ (error).message}`, true);
  } finally {
    isBusy = false;
  }
}

/**
 * Counts the matching tasks. `createdBefore` excludes the tasks that are submitted after the count.
 * @param {{filter: Record<string, unknown>}} body
 */
async function preview(body) {
  let [matched, cursor, createdBefore] = [0, undefined, body.filter.created_before];
  for (let sent = 0; sent < PREVIEW_REQUESTS_MAX; sent += 1) {
    const page = await send("POST", "/tasks/bulk", { ...body, dry_run: true, count: true, cursor });
    if (matched === 0 && page.matched > 0) createdBefore = page.created_before ?? createdBefore;
    matched += page.matched;
    if (!page.more) return { matched, isExact: true, createdBefore };
    cursor = page.next_cursor;
  }
  return { matched, isExact: false, createdBefore };
}

/** @type {(action: Action, body: object) => Promise<void>} */
async function apply(action, body) {
  let [done, refused, firstRefusal, cursor] = [0, 0, "", undefined];
  const progress = () => `${ACTIONS[action].past} ${plural(done, "task")}`;
  try {
    do {
      /** @type {{done: number, more: boolean, next_cursor: any, items: {id: string, error?: {detail: string}}[]}} */
      const page = await send("POST", "/tasks/bulk", { ...body, limit: BATCH, cursor });
      const refusals = page.items.filter((item) => item.error);
      done += page.done;
      refused += refusals.length;
      if (refusals.length > 0) firstRefusal ||= `${short(refusals[0].id)}: ${refusals[0].error?.detail}`;
      cursor = page.more ? page.next_cursor : undefined;
      if (cursor) say(`${progress()} so far. Keep this page open.`);
    } while (cursor);
    say(
      refused ? `${progress()}. ${number(refused)} could not be changed, such as ${firstRefusal}` : `${progress()}.`,
      refused > 0,
    );
  } catch (error) {
    say(`${progress()} before a request failed: ${/** @type {Error} */ (error).message}. Start again to change the rest.`, true);
  }
  reload();
}
