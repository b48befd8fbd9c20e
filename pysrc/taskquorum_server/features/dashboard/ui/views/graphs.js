// @ts-check
// Lists the tasks that have children: submitted graphs, and runs that expanded or awaited other tasks. graph.js draws one of them.

import { h } from "../dom.js";
import { moment, number } from "../format.js";
import { ago, bar, table, taskLink, taskState, took } from "../parts.js";
import { href, tenant } from "../route.js";
import { scan } from "../search/scan.js";

/** @typedef {import("../route.js").Place} Place */
/** @typedef {import("../search/scan.js").Page} Page */

export const title = "Graphs";
export const kinds = ["task"];

const PAGE = 50;

/** @type {(place: Place, signal: AbortSignal) => Promise<Page>} */
export const load = ({ query }, signal) =>
  scan("/tasks/distributed", { has_children: true, brief: true, cursor: query.cursor }, signal, PAGE);

/** @param {any} task */
function children({ join, steps }) {
  if (join) return bar(join.ended / join.children, `${number(join.ended)} of ${number(join.children)} finished`);
  return h("span.muted", null, steps?.children_running ? `${number(steps.children_running)} unfinished` : "all finished");
}

/** @type {(page: Page, place: Place) => unknown} */
export function draw({ items, next_cursor: cursor, searched_until: until }, { query }) {
  /** @type {import("../parts.js").Column<any>[]} */
  const columns = [
    {
      name: "Graph",
      fill: true,
      cell: (task) => h("a.clipped", { href: `#/graphs/${task.id}` }, task.task_type, " ", h("bdi", null, task.name)),
    },
    { name: "Task", from: "s", cell: (task) => taskLink(task.id) },
    { name: "Status", cell: (task) => taskState(task) },
    { name: "Children", from: "s", cell: children },
    { name: "Age", num: true, cell: (task) => ago(task.created_at) },
    { name: "Duration", num: true, from: "s", cell: took },
  ];
  const none = `The tenant ${tenant()} has no graphs. Submit a graph, or await child tasks from a task.`;
  const empty = cursor || query.cursor ? "No graph was found in this period." : none;
  return [
    h(
      "div.results",
      { key: "results" },
      table({ caption: "Graphs", columns, rows: items, key: (/** @type {any} */ task) => task.id, empty }),
    ),
    h(
      "nav.pages",
      { key: "pages", "aria-label": "Pages of graphs" },
      query.cursor && h("a", { href: href("graphs") }, "Newest"),
      cursor && items.length < PAGE && until && h("span.muted", null, `Searched back to ${moment(until)}.`),
      cursor && h("a", { href: href("graphs", { cursor }) }, "Older"),
    ),
  ];
}
