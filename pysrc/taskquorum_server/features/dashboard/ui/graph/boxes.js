// @ts-check
// Draws the boxes and edges of a graph that layers.js has arranged.

import { h } from "../dom.js";
import { duration, number, plural } from "../format.js";
import { ENDED, statusName, toneOf } from "../parts.js";
import { EVENTS_MAX } from "../run/attempts.js";
import { agentsOf, periodsOf, workedMs } from "../run/periods.js";

/** @import { Timelines } from "../run/timelines.js" */

/**
 * @typedef {object} GraphNode
 * @property {string} id
 * @property {string | null} name
 * @property {string} task_type
 * @property {string} status
 * @property {string | null} assigned_agent_id
 * @property {string} [failed_on]
 * @property {number} progress
 * @property {string | null} started_at
 * @property {string | null} completed_at
 */
/** @typedef {{layer: number, row: number}} Cell */
/** @typedef {Cell & {id: string, tasks: GraphNode[]}} Box A box holds one task, or a group of tasks of one type. */
/** @typedef {{boxes: Box[], links: {from: string, to: string, stops: Cell[]}[], layers: number, rows: number}} Layout */

const [WIDTH, HEIGHT, GAP_X, GAP_Y, MARGIN] = [168, 44, 40, 14, 12];

/** @param {Cell} cell */
const left = (cell) => cell.layer * (WIDTH + GAP_X) + MARGIN;
/** @param {Cell} cell */
const top = (cell) => cell.row * (HEIGHT + GAP_Y) + MARGIN;
/** @param {Cell} cell */
export const centre = (cell) => ({ x: left(cell) + WIDTH / 2, y: top(cell) + HEIGHT / 2 });

/** @param {Layout} layout */
export const sizeOf = ({ layers, rows }) => ({
  width: layers * (WIDTH + GAP_X) - GAP_X + 2 * MARGIN,
  height: rows * (HEIGHT + GAP_Y) - GAP_Y + 2 * MARGIN,
});

/**
 * A parked task has used up its attempts, so it counts as a failure.
 * @param {GraphNode} task
 */
export const hasFailed = (task) => task.status === "failed" || task.status === "parked";

/** @type {(text: string, most: number) => string} */
function cut(text, most) {
  const characters = [...text];
  return characters.length > most ? `${characters.slice(0, most - 1).join("")}…` : text;
}

/**
 * @param {Layout} layout
 * @param {Box | undefined} selected
 * @param {(box: Box) => string} groupHref Returns the URL that opens a group.
 * @param {Timelines} timelines
 */
export function drawLayout({ boxes, links }, selected, groupHref, timelines) {
  const byId = new Map(boxes.map((box) => [box.id, box]));
  const edges = links.map((link) => {
    const [from, to] = [byId.get(link.from), byId.get(link.to)];
    if (!from || !to) return null;
    const isDone = from.tasks.every((task) => task.status === "completed");
    return h("path.edge", { key: `${from.id} ${to.id}`, class: isDone && "done", d: path([from, ...link.stops, to]) });
  });
  const drawn = boxes.map((box) => {
    const face = box.tasks.length === 1 ? taskFace(box.tasks[0], timelines) : groupFace(box.tasks);
    const { tone, label, title, detail, share, link } = face;
    const [x, y] = [left(box), top(box)];
    return h(
      "svg:a.box",
      { key: box.id, href: link ?? groupHref(box), class: `${tone} ${box === selected ? "asked" : ""}`, "aria-label": label },
      h("title", null, label),
      link === null && h("rect.frame", { x: x + 4, y: y - 4, width: WIDTH, height: HEIGHT, rx: 5 }),
      h("rect.frame", { x, y, width: WIDTH, height: HEIGHT, rx: 5 }),
      share > 0 && h("rect.fill", { x, y: y + HEIGHT - 3, width: WIDTH * share, height: 3 }),
      h("circle", { cx: x + 14, cy: y + 16, r: 4 }),
      h("text", { x: x + 26, y: y + 20 }, cut(title, 18)),
      h("text.under", { x: x + 26, y: y + 35 }, cut(detail, 23)),
    );
  });
  return [edges, drawn];
}

/**
 * Returns an SVG path from the right side of the first cell to the left side of the last, through the cells in between.
 * @param {Cell[]} cells
 */
function path([first, ...others]) {
  let [x, y] = [left(first) + WIDTH, centre(first).y];
  let drawn = `M${x} ${y}`;
  for (const cell of others) {
    const [bend, next] = [(x + left(cell)) / 2, centre(cell).y];
    drawn += `C${bend} ${y} ${bend} ${next} ${left(cell)} ${next}`;
    [x, y] = [left(cell) + WIDTH, next];
    if (cell !== others.at(-1)) drawn += `H${x}`;
  }
  return drawn;
}

/**
 * Returns the work of a finished task, or null if it has none or its events are not loaded. The task's own `started_at` cannot
 * replace the events, because it belongs to the last attempt.
 * @param {GraphNode} task
 * @param {Timelines} timelines
 */
function workOf(task, timelines) {
  const events = timelines.get(task.id);
  if (!events || !task.completed_at) return null;
  const end = Date.parse(task.completed_at);
  const periods = periodsOf({ events }, end);
  const attempts = periods.filter((period) => period.agent).length;
  if (attempts === 0) return null;
  const atLeast = events.length > EVENTS_MAX ? "≥" : "";
  const time = `${atLeast}${duration(workedMs(periods, end))}`;
  return { time, words: `${time} of work in ${atLeast}${plural(attempts, "attempt")} on ${agentsOf(periods).join(", ")}` };
}

/**
 * @param {GraphNode} task
 * @param {Timelines} timelines
 */
function taskFace(task, timelines) {
  const title = task.name ?? task.task_type;
  const status = statusName(task).replaceAll("_", " ");
  const work = workOf(task, timelines);
  const isAdvancingGraph = task.status === "waiting" && task.progress > 0;
  const showsProgress = task.status === "running" || isAdvancingGraph;
  const settled = work ? `${status} in ${work.time}` : status;
  return {
    tone: toneOf(statusName(task)),
    label: `${title} (${task.task_type}): ${status}${work ? `, ${work.words}` : ""}`,
    title,
    detail: showsProgress ? `${task.assigned_agent_id ?? status}, ${Math.round(task.progress * 100)} %` : settled,
    share: showsProgress ? task.progress : 0,
    link: `#/tasks/${task.id}`,
  };
}

/** @param {GraphNode[]} tasks */
function groupFace(tasks) {
  const finished = tasks.filter((task) => ENDED.has(task.status)).length;
  const completed = tasks.filter((task) => task.status === "completed").length;
  const failed = tasks.filter(hasFailed).length;
  const running = tasks.filter((task) => task.status === "running").length;
  const counts = [
    failed && `${number(failed)} failed`,
    running && `${number(running)} running`,
    `${number(completed)} completed`,
  ];
  const detail = counts.filter(Boolean).join(", ");
  const settled = completed === tasks.length ? "good" : finished === tasks.length ? "idle" : "wait";
  return {
    tone: failed ? "bad" : running ? "busy" : settled,
    label: `Group of ${plural(tasks.length, "task")} of type ${tasks[0].task_type}: ${detail}`,
    title: `${number(tasks.length)} × ${tasks[0].task_type}`,
    detail,
    share: finished / tasks.length,
    link: null,
  };
}
