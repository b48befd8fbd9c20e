// @ts-check
// The first page: today's totals, the search, failures grouped by error, and the matching tasks. A task's own page is task.js.

import { Problem } from "../api.js";
import { h } from "../dom.js";
import { moment, number, plural } from "../format.js";
import { agentLink, ago, bar, button, marks, part, table, taskLink, taskState, took } from "../parts.js";
import { Resource } from "../resource.js";
import { redraw, tenant } from "../route.js";
import { drawBox, fillBox, whenSearched } from "../search/box.js";
import { changeAll, statusesFor } from "../search/bulk.js";
import { drawScope, filterOf, isFiltered, isTopLevel, searchHref } from "../search/filter.js";
import { scan } from "../search/scan.js";
import { submitTask } from "../task_dialogs.js";
import * as today from "./today.js";

/** @typedef {import("../route.js").Place} Place */
/** @typedef {import("../search/filter.js").Query} Query */
/** @typedef {import("../search/scan.js").Page} Page */
/** @typedef {{error_code: string, error_message: string, count: number, example: {message: string}}} Group */
/** @typedef {{tasks: Page, failures: Page | null} | {refusal: string}} Data */

export const title = "Tasks";
export const kinds = ["task"];
/** "Last hour" and "today" move even when no task changes. */
export const everyMs = 30_000;
/** The form stays on the page while the results load. */
export const drawsAtOnce = true;

const PAGE = 50;
const GROUPS_SHOWN = 3;
const GROUPS_MAX = 100;
const TODAY_PAUSE_MS = 5_000;

/** @type {Resource<any> | null} */
let totals = null;
let showsAllGroups = false;

export function leave() {
  totals?.stop();
  [totals, showsAllGroups] = [null, false];
}

/** @type {(place: Place, signal: AbortSignal) => Promise<Data>} */
export async function load({ query }, signal) {
  totals ??= new Resource(today.load, { pauseMs: TODAY_PAUSE_MS });
  totals.refresh();
  const filter = filterOf(query);
  const status = statusesFor("retry", filter).join(",");
  try {
    const [tasks, failures] = await Promise.all([
      scan("/tasks/distributed", { ...filter, brief: true, cursor: query.cursor }, signal, PAGE),
      status ? scan("/tasks/failures", { ...filter, status }, signal) : null,
    ]);
    return { tasks, failures };
  } catch (error) {
    if (error instanceof Problem && [400, 422].includes(error.status)) return { refusal: error.message };
    throw error;
  }
}

/** @type {(data: Data | null, place: Place) => unknown} */
export function draw(data, { query }) {
  return [
    totals?.data && totals.problem === null && h("div", { key: "today" }, today.draw(totals.data)),
    button("Submit a task…", submitTask, { key: "submit", class: "main beside-title" }),
    drawBox(query),
    h("div.headline", { key: "scope" }, drawScope(query), isFiltered(query) && bulkButtons(query)),
    results(data, query),
  ];
}

/** @type {(data: Data | null, place: Place) => void} */
export const drawn = (_, { query }) => fillBox(query);

/** @type {(data: Data | null, query: Query) => unknown} */
function results(data, query) {
  if (data === null) return h("p.empty", { key: "wait" }, "Searching…");
  if ("refusal" in data) return h("p.bad", { key: "refusal", role: "alert" }, `The search is not valid: ${data.refusal}`);
  return [data.failures && failures(data.failures, query), list(data.tasks, query), pages(data.tasks, query)];
}

/** @param {Query} query */
function bulkButtons(query) {
  /** @param {import("../search/bulk.js").Action} action */
  const applies = (action) => statusesFor(action, filterOf(query)).length > 0;
  return h(
    "span.tools",
    { key: "bulk" },
    applies("retry") && button("Retry matching…", () => whenSearched(() => changeAll("retry", filterOf(query)))),
    applies("cancel") &&
      button("Cancel matching…", () => whenSearched(() => changeAll("cancel", filterOf(query))), { class: "danger" }),
  );
}

/** @param {Group} group */
const keyOf = (group) => JSON.stringify([group.error_code, group.error_message]);

/**
 * Adds up the groups that several requests returned for the same error, and puts the largest first.
 * @param {Group[]} partial
 */
function merged(partial) {
  /** @type {Map<string, Group>} */
  const groups = new Map();
  for (const group of partial) {
    const known = groups.get(keyOf(group));
    groups.set(keyOf(group), known ? { ...known, count: known.count + group.count } : group);
  }
  return [...groups.values()].sort((one, other) => other.count - one.count);
}

/** @type {(page: Page, query: Query) => unknown} */
function failures(page, query) {
  const groups = merged(page.items);
  if (groups.length === 0) return null;
  const total = groups.reduce((sum, group) => sum + group.count, 0);
  const shown = groups.slice(0, showsAllGroups ? GROUPS_MAX : GROUPS_SHOWN);
  /** @param {Group} group */
  function row(group) {
    const error = { error_code: group.error_code, error_message: group.error_message };
    return h(
      "li",
      { key: keyOf(group) },
      h("b.num", null, number(group.count)),
      h(
        "a",
        { href: searchHref(query, error), title: group.example.message },
        h("b", null, h("bdi", null, group.error_code)),
        " ",
        h("bdi", null, group.count === 1 ? group.example.message : group.error_message),
      ),
      button("Retry…", () => whenSearched(() => changeAll("retry", { ...filterOf(query), ...error })), {
        "aria-label": `Retry ${plural(group.count, "task")} that failed with ${group.error_code}`,
      }),
    );
  }
  function toggle() {
    showsAllGroups = !showsAllGroups;
    redraw();
  }
  const period = page.next_cursor && page.searched_until ? ` since ${moment(page.searched_until)}` : "";
  const more = `Show ${number(Math.min(groups.length, GROUPS_MAX) - GROUPS_SHOWN)} more`;
  return part(
    "Failures by error",
    {
      note: `${plural(total, "failed or parked task")} with ${plural(groups.length, "error")}${period}`,
      tools: groups.length > GROUPS_SHOWN && button(showsAllGroups ? "Show fewer" : more, toggle, { class: "plain" }),
    },
    h("ol.failures", null, shown.map(row)),
  );
}

/** @param {any} task */
function detail(task) {
  const showsProgress = ["running", "waiting"].includes(task.status) && task.progress > 0;
  if (showsProgress) return bar(task.progress, `${Math.round(task.progress * 100)} %`);
  if (task.waits_for) return h("bdi.clipped.muted", null, (task.waits_for.prompt ?? task.waits_for.signal ?? "").slice(0, 200));
  if (task.status === "completed" || !task.error) return "";
  return h(
    "span.clipped.muted",
    { title: task.error.message },
    h("bdi", null, task.error.code),
    ": ",
    h("bdi", null, task.error.message),
  );
}

/** @type {(page: Page, query: Query) => unknown} */
function list(page, query) {
  /** @type {import("../parts.js").Column<any>[]} */
  const columns = [
    {
      name: "Task",
      cell: (task) =>
        h(
          "a.task",
          { href: `#/tasks/${task.id}`, title: task.name ?? task.task_type },
          h("b", null, task.task_type),
          task.name && [" ", h("bdi", null, task.name)],
        ),
    },
    { name: "Id", from: "s", cell: (task) => taskLink(task.id) },
    { name: "Status", cell: (task) => taskState(task) },
    { name: "Detail", from: "m", fill: true, cell: detail },
    { name: "Labels", from: "l", cell: (task) => marks(task.labels) },
    { name: "Agent", from: "xl", cell: (task) => agentLink(task.assigned_agent_id ?? task.failed_on) },
    { name: "Priority", num: true, from: "xl", cell: (task) => number(task.priority) },
    { name: "Attempts", num: true, from: "xl", cell: (task) => number(task.attempts) },
    { name: "Age", num: true, cell: (task) => ago(task.created_at) },
    { name: "Duration", num: true, from: "s", cell: took },
  ];
  const key = (/** @type {{id: string}} */ task) => task.id;
  return h(
    "div.results",
    { key: "results" },
    table({ caption: "Tasks", columns, rows: page.items, key, empty: empty(page, query) }),
  );
}

/** @type {(page: Page, query: Query) => unknown} */
function empty(page, query) {
  if (page.next_cursor) return "No task has matched so far.";
  if (!isFiltered(query)) return query.cursor ? "There are no older tasks." : `The tenant ${tenant()} has no tasks yet.`;
  if (!isTopLevel(query)) return "No task matches this search.";
  return ["No top-level run matches this search. ", h("a", { href: searchHref(query, { scope: "all" }) }, "Include child tasks")];
}

/** @type {(page: Page, query: Query) => unknown} */
function pages({ items, next_cursor: cursor, searched_until: until }, query) {
  const isShort = items.length < PAGE;
  return h(
    "nav.pages",
    { key: "pages", "aria-label": "Pages of tasks" },
    query.cursor && h("a", { href: searchHref(query, {}) }, "Newest"),
    cursor && isShort && until && h("span.muted", null, `Searched back to ${moment(until)}.`),
    cursor && h("a", { href: searchHref(query, { cursor }) }, isShort ? "Search older tasks" : "Older"),
  );
}
