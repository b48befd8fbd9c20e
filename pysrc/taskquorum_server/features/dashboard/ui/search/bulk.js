// @ts-check
// Retries or cancels the tasks that match a filter. Only the tasks whose number the user has confirmed are changed.

import { ask, say } from "../actions.js";
import { send } from "../api.js";
import { h } from "../dom.js";
import { number, plural, short } from "../format.js";
import { facts } from "../parts.js";
import { reload, tenant } from "../route.js";
import { describe, FAILED, UNFINISHED } from "./filter.js";

/** @typedef {import("./filter.js").Filter} Filter */
/** @typedef {keyof typeof ACTIONS} Action */
/** @typedef {{id: string, status: string, error?: {detail: string}}} Item */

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
    effect: "Each matching task that has not finished is cancelled, together with its children. Their dependents may fail.",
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
  const body = { action, tenant: tenant(), limit: BATCH, filter: { ...filter, status: statusesFor(action, filter) } };
  try {
    const { items, isCut } = await preview(body);
    // A graph would fail if its children were cancelled before it, so parents go first, the oldest of them first.
    const parents = items.filter((item) => item.status === "waiting").reverse();
    const others = items.filter((item) => item.status !== "waiting");
    const ids = [...parents, ...others].filter((item) => !item.error).map((item) => item.id);
    const refused = describeRefusals(items, "cannot be changed");
    const reason =
      refused || (isCut ? "The search took too long. Add a filter." : "No matching task has a status that allows it.");
    if (ids.length === 0) return say(`There is nothing to ${action}. ${reason}`, Boolean(refused));
    const tasks = plural(ids.length, "task");
    const confirmed = await ask({
      title: `${verb} ${tasks}?`,
      text: [
        `${effect} Tasks that begin to match from now on are not affected.`,
        refused,
        isCut && "More tasks may match. Start again afterwards to change them.",
      ].filter(Boolean),
      fields: [h("div.why", null, facts(describe(filter)))],
      act: `${verb} ${tasks}`,
      danger: action === "cancel",
    });
    if (confirmed !== null) await apply(action, body, ids);
  } catch (error) {
    say(`The matching tasks could not be counted: ${/** @type {Error} */ (error).message}`, true);
  } finally {
    isBusy = false;
  }
}

/**
 * Lists the matching tasks, newest first.
 * @param {object} body
 */
async function preview(body) {
  /** @type {Item[]} */
  const items = [];
  let cursor;
  for (let sent = 0; sent < PREVIEW_REQUESTS_MAX && cursor !== null; sent += 1) {
    const page = await send("POST", "/tasks/bulk", { ...body, dry_run: true, cursor });
    items.push(...page.items);
    cursor = page.next_cursor;
  }
  return { items, isCut: cursor !== null };
}

/** @type {(items: Item[], words: string) => string} */
function describeRefusals(items, words) {
  const [first, ...others] = items.filter((item) => item.error);
  return first ? `${plural(1 + others.length, "task")} ${words}, such as ${short(first.id)}: ${first.error?.detail}` : "";
}

/** @type {(action: Action, body: object, ids: string[]) => Promise<void>} */
async function apply(action, body, ids) {
  /** @type {Item[]} */
  const items = [];
  const progress = () => `${ACTIONS[action].past} ${plural(items.filter((item) => !item.error).length, "task")}`;
  try {
    /** @type {number | undefined} */
    let since;
    for (let first = 0; first < ids.length; first += BATCH) {
      if (first > 0) say(`${progress()} so far. Keep this page open.`);
      const page = await send("POST", "/tasks/bulk", { ...body, ids: ids.slice(first, first + BATCH), unchanged_since: since });
      items.push(...page.items);
      if (action === "retry") since ??= page.revision;
    }
    const refused = describeRefusals(items, "could not be changed");
    const gone = ids.length - items.length;
    say(
      [`${progress()}.`, gone > 0 && `${number(gone)} no longer matched.`, refused].filter(Boolean).join(" "),
      Boolean(refused),
    );
  } catch (error) {
    const { message } = /** @type {Error} */ (error);
    say(
      `${progress()} before a request failed: ${message}. It may still have changed its tasks. Start again for the rest.`,
      true,
    );
  }
  reload();
}
