// Graphs of tasks: the list, and one of them drawn and followed while it runs.

import { cancelTask } from "../actions.js";
import { get } from "../api.js";
import { h } from "../dom.js";
import { between, duration, number, plural } from "../format.js";
import { arrange } from "../layers.js";
import { now } from "../live.js";
import { ENDED, ago, bar, button, state, table, toneOf } from "../parts.js";
import { tenant } from "../route.js";

export const title = (data) => (data?.graph ? "Graph" : "Graphs");
export const kinds = ["task"];
export const concerns = (tasks, { id }) => id === null || tasks.some((one) => one === id || shown?.ids.has(one));

const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [168, 44, 40, 14];

let shown = null; // The last arrangement: it stays while the graph has the same tasks and edges.

export async function load({ id }, signal) {
  const local = { consistency: "local" };
  if (id !== null) {
    const graph = await get(`/tasks/${encodeURIComponent(id)}/graph`, local, signal);
    return { graph, root: await get(`/tasks/distributed/${graph.root}`, local, signal) };
  }
  const ask = (query) => get("/tasks/distributed", { ...local, tenant: tenant(), limit: 50, ...query }, signal);
  const pages = await Promise.all([ask({ status: "waiting" }), ask({ task_type: "dag" })]);
  const found = new Map(pages.flatMap((page) => page.items.filter((task) => task.join).map((task) => [task.id, task])));
  return { graphs: [...found.values()].sort((one, other) => (one.created_at < other.created_at ? 1 : -1)) };
}

export function draw(data, { id }) {
  return data.graph ? one(data, id) : list(data.graphs);
}

function list(graphs) {
  const columns = [
    { name: "Graph", cell: (task) => h("a.id", { href: `#/graphs/${task.id}`, title: task.id }, task.name ?? task.id.slice(-8)) },
    { name: "Type", from: "s", cell: (task) => task.task_type },
    { name: "Status", cell: (task) => state(task.status) },
    {
      name: "Ended",
      cell: (task) => bar(task.join.ended / task.join.children, `${number(task.join.ended)} of ${number(task.join.children)}`),
    },
    { name: "Submitted", num: true, cell: (task) => ago(task.created_at) },
    {
      name: "Took",
      num: true,
      from: "s",
      cell: (task) => duration(between(task.created_at, task.completed_at ?? new Date(now()).toISOString())),
    },
  ];
  return table({
    caption: "Graphs",
    columns,
    rows: graphs,
    key: (task) => task.id,
    empty: `The tenant ${tenant()} has no graph: submit tasks that depend on each other.`,
  });
}

// ---- one graph -----------------------------------------------------------------------------------

/** A graph's parent is told above the drawing, not in it: it waits for all. */
function arranged(graph, root) {
  const nodes = graph.nodes.filter((node) => node.id !== graph.root || !root.join);
  const signature = `${graph.root} ${nodes.length} ${graph.edges.length} ${nodes.at(-1)?.id}`;
  if (shown?.signature !== signature) {
    shown = { signature, ids: new Set([graph.root, ...nodes.map((node) => node.id)]), ...arrange({ nodes, edges: graph.edges }) };
  }
  const byId = new Map(nodes.map((node) => [node.id, node]));
  for (const box of shown.boxes) box.tasks = box.tasks.map((task) => byId.get(task.id) ?? task);
  return { nodes, drawn: shown };
}

function one({ graph, root }, id) {
  const { nodes, drawn } = arranged(graph, root);
  const counts = new Map();
  for (const node of nodes) counts.set(node.status, (counts.get(node.status) ?? 0) + 1);
  const ended = nodes.filter((node) => ENDED.has(node.status)).length;
  return [
    h(
      "p.crumbs",
      { key: "crumbs" },
      h("a", { href: "#/graphs" }, "Graphs"),
      " / ",
      h("a", { href: `#/tasks/${graph.root}` }, h("code", null, graph.root)),
    ),
    h(
      "div.headline",
      { key: "state" },
      state(root.status),
      bar(ended / nodes.length, `${number(ended)} of ${plural(nodes.length, "task")} ended`),
      [...counts].map(([name, count]) => h("span.count", { key: name }, state(name), " ", h("b.num", null, number(count)))),
      !ENDED.has(root.status) && h("span.tools", null, button("Cancel all…", () => cancelTask(root), { class: "danger" })),
    ),
    picture(drawn, id),
  ];
}

const left = (box) => box.layer * (WIDTH + GAP_X) + 8;
const top = (box) => box.row * (HEIGHT + GAP_Y) + 8;
const cut = (text, most) => (text.length > most ? `${text.slice(0, most - 1)}…` : text);

function picture({ boxes, links, layers, rows }, id) {
  const byId = new Map(boxes.map((box) => [box.id, box]));
  const width = layers * (WIDTH + GAP_X) - GAP_X + 16;
  const height = rows * (HEIGHT + GAP_Y) - GAP_Y + 16;
  const edge = ({ from, to, stops }) => {
    const done = byId.get(from).tasks.every((task) => task.status === "completed");
    return h("path.edge", { key: `${from} ${to}`, class: done ? "done" : "", d: way([byId.get(from), ...stops, byId.get(to)]) });
  };
  return h(
    "div.scroll.graph",
    { key: "picture", tabindex: 0, role: "region", "aria-label": "The graph, from left to right" },
    h(
      "svg",
      { width, height, viewBox: `0 0 ${width} ${height}` },
      links.map(edge),
      boxes.map((box) => (box.tasks.length === 1 ? taskBox(box, id) : bundleBox(box))),
    ),
  );
}

/** From the right of the first to the left of the last, straight through the places between. */
function way([first, ...others]) {
  const middle = (box) => top(box) + HEIGHT / 2;
  let [x, y] = [left(first) + WIDTH, middle(first)];
  let drawn = `M${x} ${y}`;
  for (const box of others) {
    const bend = (left(box) - x) / 2;
    drawn += `C${x + bend} ${y} ${x + bend} ${middle(box)} ${left(box)} ${middle(box)}`;
    [x, y] = [left(box) + WIDTH, middle(box)];
    if (box !== others.at(-1)) drawn += `H${x}`;
  }
  return drawn;
}

function taskBox(box, id) {
  const [task] = box.tasks;
  const name = task.name ?? task.task_type;
  const ran = between(task.started_at, task.completed_at);
  const under = task.status === "running"
    ? `${task.assigned_agent_id}, ${Math.round(task.progress * 100)} %`
    : `${task.status.replaceAll("_", " ")}${ran === null ? "" : ` in ${duration(ran)}`}`;
  return h(
    "svg:a",
    {
      key: box.id,
      href: `#/tasks/${task.id}`,
      class: `box ${toneOf(task.status)} ${task.id === id ? "asked" : ""}`,
      "aria-label": `${name}: ${task.status}`,
    },
    h("title", null, `${name} (${task.task_type}): ${task.status}`),
    frame(box),
    task.status === "running" && h(
      "rect.fill",
      { x: left(box), y: top(box) + HEIGHT - 3, width: WIDTH * task.progress, height: 3 },
    ),
    h("circle", { cx: left(box) + 14, cy: top(box) + 16, r: 4 }),
    h("text", { x: left(box) + 26, y: top(box) + 20 }, cut(name, 19)),
    h("text.under", { x: left(box) + 26, y: top(box) + 35 }, cut(under, 24)),
  );
}

const frame = (box) => h("rect.frame", { x: left(box), y: top(box), width: WIDTH, height: HEIGHT, rx: 5 });

/** Many tasks as one box, with how many have ended. */
function bundleBox(box) {
  const ended = box.tasks.filter((task) => ENDED.has(task.status)).length;
  const failed = box.tasks.filter((task) => task.status === "failed").length;
  const running = box.tasks.filter((task) => task.status === "running").length;
  const tone = failed ? "bad" : ended === box.tasks.length ? "good" : running ? "busy" : "wait";
  const words = [
    `${number(ended)} ended`,
    running && `${number(running)} running`,
    failed && `${number(failed)} failed`,
  ].filter(Boolean).join(", ");
  return h(
    "g.box",
    { key: box.id, class: tone },
    h("title", null, `${plural(box.tasks.length, "task")} of type ${box.tasks[0].task_type}: ${words}`),
    frame(box),
    h("rect.fill", { x: left(box), y: top(box) + HEIGHT - 3, width: (WIDTH * ended) / box.tasks.length, height: 3 }),
    h("text", { x: left(box) + 12, y: top(box) + 20 }, cut(`${number(box.tasks.length)} × ${box.tasks[0].task_type}`, 22)),
    h("text.under", { x: left(box) + 12, y: top(box) + 35 }, cut(words, 26)),
  );
}
