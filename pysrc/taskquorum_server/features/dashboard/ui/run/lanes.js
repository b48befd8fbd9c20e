// @ts-check
// Draws the attempts of a run on a time axis, in one lane for each agent.

import { h } from "../dom.js";
import { duration, number, plural } from "../format.js";
import { now } from "../live.js";
import { agentLink } from "../parts.js";
import { axisOf, FOLDS_SHOWN_MAX, placeOn } from "./axis.js";
import { drawLegend } from "./legend.js";
import { describe, workedMs } from "./periods.js";
import { wantTimelines } from "./timelines.js";

/** @import { Axis } from "./axis.js" */
/** @import { Period } from "./periods.js" */
/** @import { Row } from "./rows.js" */
/** @import { Run } from "./store.js" */
/** @typedef {Period & {row: Row}} Block An attempt of the task in `row`. */

const TASKS_MAX = 2_000;
/** Attempts that run at the same time are drawn below each other. Beyond this many tracks, they overlap. */
const TRACKS_MAX = 16;
const TRACK_PX = 20;

/**
 * @param {Run} run
 * @param {Row[]} rows All rows of the run, including those inside a collapsed row.
 * @param {Row} selected
 * @param {(row: Row, isClick: boolean) => void} select
 */
export function drawLanes(run, rows, selected, select) {
  const time = now();
  const taskRows = rows.filter((row) => row.label === null).slice(0, TASKS_MAX);
  const started = taskRows.filter((row) => row.task.attempts > 0);
  // A task's own fields describe only its last attempt, so the tasks with several attempts need their events most.
  const unread = started.filter((row) => !row.hasOwnEvents).map((row) => row.task);
  unread.sort((a, b) => b.attempts - a.attempts);
  wantTimelines(run.timelines, unread);

  const blocks = started.flatMap((row) => row.periods.filter((period) => period.agent).map((period) => ({ ...period, row })));
  const axis = axisOf([...taskRows, ...blocks].flatMap(({ start, end }) => [start, end ?? Math.max(time, start)]));
  /** @type {(block: Block, track: number) => Element} */
  const drawBlock = (block, track) => {
    const title = `${block.row.name.slice(0, 200)}${block.row.suffix}. ${describe(block, time)}`;
    return h(
      "button.period",
      {
        key: `${block.row.key} ${block.attempt}`,
        type: "button",
        title,
        "aria-label": title,
        "aria-current": block.row.task.id === selected.task.id ? "true" : null,
        "data-period": block.kind,
        style: { ...placeOn(axis, block.start, block.end ?? time), top: `${track * TRACK_PX}px` },
        onclick: () => select(block.row, true),
      },
      h("bdi", null, block.row.name.slice(0, 200)),
    );
  };
  const lanes = byAgent(blocks).map(([agent, own]) => drawLane(agent, own, axis, time, drawBlock));
  return h(
    "div.run-tree",
    { key: "lanes" },
    h(
      "div.run-row.run-heading",
      { "aria-hidden": "true" },
      h("span.run-lane-name", null, "Agent"),
      h("span.run-axis", null, h("span", null, "0"), h("span", null, duration(axis.end - axis.start))),
      h("span.run-figure", null, "Work"),
    ),
    lanes.length > 0
      ? h("ul.run-lanes", { "aria-label": "Lanes" }, lanes)
      : h("p.note", null, "No agent has worked on this run yet."),
    drawLegend(blocks, axis),
    omissions(run, taskRows.length, started),
  );
}

/** @param {Block[]} blocks */
function byAgent(blocks) {
  /** @type {Map<string, Block[]>} */
  const lanes = new Map();
  for (const block of blocks.toSorted((a, b) => a.start - b.start)) {
    const agent = /** @type {string} */ (block.agent);
    const lane = lanes.get(agent) ?? [];
    lane.push(block);
    lanes.set(agent, lane);
  }
  return [...lanes].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
}

/**
 * @param {string} agent
 * @param {Block[]} blocks Sorted by their start.
 * @param {Axis} axis
 * @param {number} time
 * @param {(block: Block, track: number) => Element} drawBlock
 */
function drawLane(agent, blocks, axis, time, drawBlock) {
  /** @type {number[]} The time at which the last block of each track ends. */
  const trackEnds = [];
  const drawn = blocks.map((block) => {
    const track = trackFor(block, trackEnds);
    trackEnds[track] = Math.max(trackEnds[track] ?? 0, block.end ?? time);
    return drawBlock(block, track);
  });
  const folds = axis.folds.slice(0, FOLDS_SHOWN_MAX).map(([from, to]) => h("i.fold", { style: placeOn(axis, from, to) }));
  const atLeast = blocks.every((block) => block.row.task.events) ? "" : "≥";
  return h(
    "li.run-lane",
    { key: agent },
    h("span.run-lane-name", { title: agent }, agentLink(agent), h("small.muted", null, plural(blocks.length, "attempt"))),
    h("span.run-bar", { style: { height: `${trackEnds.length * TRACK_PX}px` } }, folds, drawn),
    h("span.run-figure", null, `${atLeast}${duration(workedMs(blocks, time))}`),
  );
}

/** @type {(block: Block, trackEnds: number[]) => number} */
function trackFor(block, trackEnds) {
  const free = trackEnds.findIndex((end) => end <= block.start);
  if (free >= 0) return free;
  return trackEnds.length < TRACKS_MAX ? trackEnds.length : trackEnds.indexOf(Math.min(...trackEnds));
}

/**
 * Says which work the lanes leave out.
 * @param {Run} run
 * @param {number} shown The number of tasks in the lanes.
 * @param {Row[]} started
 */
function omissions(run, shown, started) {
  const total = run.costs.get(run.id)?.tasks ?? shown;
  const outlined = started.filter((row) => !row.task.events).length;
  const advice = shown < TASKS_MAX ? " Expand a task in the tree to add its children." : "";
  return [
    total > shown && h("p.note", { key: "tasks" }, `The lanes cover ${number(shown)} of ${number(total)} tasks.${advice}`),
    outlined > 0 &&
      h(
        "p.note",
        { key: "attempts" },
        `For ${plural(outlined, "task")}, only the last attempt is shown, from the time at which its agent reported the start.`,
      ),
  ];
}
