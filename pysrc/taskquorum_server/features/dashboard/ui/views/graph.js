// @ts-check
// Shows one graph while it runs, with its failures and the tasks of an opened group.
//
// The URL's `task` selects a task and `group` opens a group, so both can be linked to.

import { cancelTask } from "../actions.js";
import { enc, get } from "../api.js";
import { h } from "../dom.js";
import { between, duration, number, plural } from "../format.js";
import { centre, drawLayout, hasFailed, sizeOf } from "../graph/boxes.js";
import { Viewport } from "../graph/viewport.js";
import { arrange } from "../layers.js";
import { agentLink, bar, button, ENDED, part, state, table, taskLink, taskState } from "../parts.js";
import { Resource } from "../resource.js";
import { href, replaceQuery, tenant } from "../route.js";
import { newTimelines, wantTimelines } from "../run/timelines.js";

/** @typedef {import("../graph/boxes.js").GraphNode} GraphNode */
/** @typedef {import("../graph/boxes.js").Box} Box */
/** @typedef {import("../graph/boxes.js").Layout} Layout */
/** @typedef {import("../route.js").Place} Place */
/** @typedef {{root: any, nodes: GraphNode[], layout: Layout, failures: GraphNode[], isCut: boolean}} Data */

const GROUP_PAGE = 100;
const LOCAL = { consistency: "local" };

/** @param {Data | null} data */
export const title = (data) => (data?.root.name ? `Graph: ${data.root.name}` : "Graph");
export const kinds = ["task"];
export const styles = ["graph/graph.css"];
export const keepsData = true;

let viewport = new Viewport();
let timelines = newTimelines();
/** @type {{signature: string, ids: Set<string>, layout: Layout} | null} The layout is reused until tasks or edges are added. */
let arranged = null;
/** @type {{key: string, resource: Resource<any>} | null} The graph has no error messages, so the shown failure is read separately. */
let failedTask = null;
/** The selection that was last scrolled into view. */
let revealed = "";

export function leave() {
  timelines.stop();
  timelines = newTimelines();
  failedTask?.resource.stop();
  [viewport, arranged, failedTask, revealed] = [new Viewport(), null, null, ""];
}

/** @param {string[]} tasks */
export const concerns = (tasks) => tasks.some((id) => arranged?.ids.has(id) ?? true);

/**
 * Reads the graph of a task's children or, if it has none, the graph that the task belongs to.
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {Promise<{root: string, nodes: GraphNode[], edges: {from: string, to: string}[], next_cursor?: string}>}
 */
async function readGraph(id, signal) {
  const graph = await get(`/tasks/${enc(id)}/graph`, LOCAL, signal);
  if (graph.root === id) return graph;
  // For a child that awaits children of its own, the API returns its parent's graph. Its own graph is that of its children.
  const children = await get("/tasks/distributed", { ...LOCAL, tenant: tenant(), parent: id, limit: 20, brief: true }, signal);
  const child = children.items.find((/** @type {{join: unknown}} */ task) => !task.join);
  return child ? get(`/tasks/${child.id}/graph`, LOCAL, signal) : graph;
}

/** @type {(place: Place, signal: AbortSignal) => Promise<Data>} */
export async function load({ id }, signal) {
  const graph = await readGraph(id ?? "", signal);
  const root = await get(`/tasks/distributed/${graph.root}`, LOCAL, signal);
  // A parent is described above the drawing. A task without children is drawn beside its dependencies.
  const isParent = root.join || !graph.edges.some((edge) => edge.to === root.id);
  const nodes = isParent && graph.nodes.length > 1 ? graph.nodes.filter((node) => node.id !== root.id) : graph.nodes;
  const signature = `${root.id} ${nodes.length} ${graph.edges.length} ${nodes.at(-1)?.id}`;
  if (arranged?.signature !== signature) {
    const ids = new Set([root.id, ...nodes.map((node) => node.id)]);
    arranged = { signature, ids, layout: arrange({ nodes, edges: graph.edges }) };
  }
  const byId = new Map(nodes.map((node) => [node.id, node]));
  for (const box of arranged.layout.boxes) box.tasks = box.tasks.map((task) => byId.get(task.id) ?? task);
  return { root, nodes, layout: arranged.layout, failures: nodes.filter(hasFailed), isCut: "next_cursor" in graph };
}

/** @type {(data: Data, place: Place) => Box | undefined} */
function selectedBox({ layout }, { id, query }) {
  if (query.group) return layout.boxes.find((box) => box.id === query.group);
  return layout.boxes.find((box) => box.tasks.some((task) => task.id === (query.task ?? id)));
}

/** @type {(data: Data, place: Place) => unknown} */
export function draw(data, place) {
  const { root, nodes, layout, failures } = data;
  const selected = selectedBox(data, place);
  const position = failures.findIndex((task) => task.id === place.query.task);
  function nextFailure() {
    revealed = "";
    replaceQuery({ task: failures[(position + 1) % failures.length].id });
  }
  const ungrouped = layout.boxes.filter((box) => box.tasks.length === 1).map((box) => box.tasks[0]);
  const finished = ungrouped.filter((task) => task.completed_at);
  wantTimelines(timelines, finished);
  /** @param {Box} box */
  const groupHref = (box) => href(`graphs/${place.id}`, { group: box.id });
  return [
    h("p.crumbs", { key: "crumbs" }, h("a", { href: "#/graphs" }, "Graphs"), " / ", taskLink(root.id, root.id)),
    summary(data),
    data.isCut &&
      h("p.muted", { key: "cut" }, `The graph is too large to load. Its first ${plural(nodes.length, "task")} are shown.`),
    failures.length > 0 && failure(failures, Math.max(0, position)),
    h(
      "div.headline",
      { key: "controls" },
      button("Next failure", nextFailure, { disabled: failures.length === 0 }),
      viewport.controls(),
    ),
    viewport.draw(sizeOf(layout), drawLayout(layout, selected, groupHref, timelines)),
    selected && selected.tasks.length > 1 && group(selected, place),
  ];
}

/** @type {(data: Data, place: Place) => void} */
export function drawn(data, place) {
  viewport.place();
  const box = selectedBox(data, place);
  const selection = JSON.stringify(place.query);
  if (selection === revealed) return;
  revealed = selection;
  if (!box) return;
  viewport.reveal(centre(box).x, centre(box).y);
  const list = document.querySelector(".part .scroll");
  if (!place.query.group || !(list instanceof HTMLElement)) return;
  list.focus({ preventScroll: true });
  list.previousElementSibling?.scrollIntoView({ block: "center" });
}

/** @param {Data} data */
function summary({ root, nodes }) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const node of nodes) counts.set(node.status, (counts.get(node.status) ?? 0) + 1);
  const finished = nodes.filter((node) => ENDED.has(node.status)).length;
  return h(
    "div.headline",
    { key: "state" },
    taskState(root),
    bar(finished / nodes.length, `${number(finished)} of ${plural(nodes.length, "task")} finished`),
    [...counts].map(([name, count]) => h("span.count", { key: name }, state(name), " ", h("b.num", null, number(count)))),
    !ENDED.has(root.status) &&
      h(
        "span.tools",
        null,
        button("Cancel all…", () => cancelTask(root), { class: "danger" }),
      ),
  );
}

/** @type {(failures: GraphNode[], position: number) => unknown} */
function failure(failures, position) {
  const task = failures[position];
  const key = `${task.id} ${task.started_at}`;
  if (failedTask?.key !== key) {
    failedTask?.resource.stop();
    failedTask = { key, resource: new Resource((signal) => get(`/tasks/distributed/${task.id}`, LOCAL, signal)) };
    failedTask.resource.refresh();
  }
  const { data, problem } = failedTask.resource;
  const missing = problem ? `The error could not be loaded: ${problem.message}.` : "Loading…";
  return h(
    "div.graph-failure",
    { key: "failure", role: "status" },
    h(
      "p",
      null,
      `Failure ${number(position + 1)} of ${number(failures.length)}: `,
      taskLink(task.id, h("bdi", null, task.name ?? task.task_type)),
    ),
    h("p", null, data ? [h("b.bad", null, data.error?.code), " ", h("bdi", null, data.error?.message)] : missing),
  );
}

/** @type {(box: Box, place: Place) => unknown} */
function group(box, { id, query }) {
  const tasks = box.tasks.toSorted((one, other) => Number(hasFailed(other)) - Number(hasFailed(one)));
  const wanted = Number(query.page) || Math.floor(tasks.findIndex((task) => task.id === (query.task ?? id)) / GROUP_PAGE) + 1;
  const pages = Math.ceil(tasks.length / GROUP_PAGE);
  const page = Math.min(pages, Math.max(1, Math.floor(wanted)));
  /** @type {(text: string, to: number) => unknown} */
  const link = (text, to) => h("a", { href: href(`graphs/${id}`, { group: box.id, page: to }) }, text);
  /** @type {import("../parts.js").Column<GraphNode>[]} */
  const columns = [
    { name: "Task", cell: (task) => taskLink(task.id) },
    { name: "Name", fill: true, cell: (task) => h("bdi.clipped", { title: task.name }, task.name ?? "–") },
    { name: "Status", cell: (task) => taskState(task) },
    { name: "Agent", from: "s", cell: (task) => agentLink(task.assigned_agent_id ?? task.failed_on) },
    { name: "Last attempt", num: true, from: "s", cell: (task) => duration(between(task.started_at, task.completed_at)) },
  ];
  const rows = tasks.slice((page - 1) * GROUP_PAGE, page * GROUP_PAGE);
  return part(
    `${plural(tasks.length, "task")} of type ${tasks[0].task_type}`,
    { note: "Failed tasks are listed first.", tools: h("a.button", { href: href(`graphs/${id}`) }, "Close group") },
    table({ caption: "Tasks of the group", columns, rows, key: (/** @type {GraphNode} */ task) => task.id, empty: "" }),
    h(
      "nav.pages",
      { "aria-label": "Pages of the group" },
      page > 1 && link("Previous", page - 1),
      h("span.muted", null, `Page ${page} of ${pages}`),
      page < pages && link("Next", page + 1),
    ),
  );
}
