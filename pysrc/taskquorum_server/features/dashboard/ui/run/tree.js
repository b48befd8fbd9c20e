// @ts-check
// Draws a run's rows as a tree on a time axis. Only the rows on screen exist in the page, so a run can have many thousands.

import { h } from "../dom.js";
import { duration, exactly, NONE, number, percent, plural, rounded } from "../format.js";
import { now } from "../live.js";
import { statusName } from "../parts.js";
import { redraw, reload } from "../route.js";
import { axisOf, FOLDS_SHOWN_MAX, placeOn } from "./axis.js";
import { drawLegend } from "./legend.js";
import { agentsOf, describe, isGraph, totalsOf, workedMs } from "./periods.js";
import { noted } from "./steps.js";
import { wantTimelines } from "./timelines.js";

/** @import { Axis } from "./axis.js" */
/** @import { Row } from "./rows.js" */
/** @import { Run } from "./store.js" */

/** The height of `.run-row` in run.css. */
const ROW_PX = 28;
const ROWS_AROUND = 12;
const PAGE_ROWS = 15;
const INDENT_MAX = 8;
const WAITS = new Set(["sleep", "question", "signal"]);

const scroller = () => document.querySelector(".run-rows");

/**
 * @param {Run} run
 * @param {Row[]} rows
 * @param {Row} selected
 * @param {(row: Row, isClick: boolean) => void} select
 */
export function drawTree(run, rows, selected, select) {
  const time = now();
  const axis = axisOf(rows.flatMap((row) => [row.start, row.end ?? Math.max(time, row.start)]));
  const first = Math.max(0, Math.min(rows.length - 1, Math.floor((scroller()?.scrollTop ?? 0) / ROW_PX)) - ROWS_AROUND);
  const shown = rows.slice(first, first + Math.ceil(window.innerHeight / ROW_PX) + 2 * ROWS_AROUND);
  const units = Object.keys(rows[0].cost)
    .sort((a, b) => rank(a) - rank(b))
    .slice(0, 2);
  const lacksCosts = shown.filter((row) => row.label === null && !row.isExpanded && run.wantCost(row.task)).length > 0;
  if (lacksCosts) queueMicrotask(reload);
  const unread = shown.filter((row) => !row.hasOwnEvents).map((row) => row.task);
  wantTimelines(run.timelines, unread);
  // The summary above the tree names the agent of a run without children, which leaves more room for its steps.
  const namesAgents = rows.some((row) => row.label === null && row.parent !== null);
  const heading = h(
    "div.run-row.run-heading",
    { "aria-hidden": "true" },
    h("span.run-name", null, "Step"),
    namesAgents && h("span.run-agent", null, "Agent"),
    h("span.run-axis", null, h("span", null, "0"), h("span", null, duration(axis.end - axis.start))),
    h("span.run-figure", null, "Time"),
    units.map((unit) => h("span.run-figure.run-cost", null, unit === "money" ? run.currency : unit)),
  );
  /** @type {(row: Row, index: number) => Element} */
  const drawRow = (row, index) =>
    h(
      "div.run-row",
      {
        key: row.key,
        id: row === selected ? "run-selected" : null,
        role: "treeitem",
        "aria-level": row.depth + 1,
        "aria-selected": String(row === selected),
        "aria-expanded": row.isExpanded === null ? null : String(row.isExpanded),
        "data-kind": row.kind,
        "data-status": row.status,
        style: { top: `${(first + index) * ROW_PX}px`, "--depth": Math.min(row.depth, INDENT_MAX) },
        onclick: () => select(row, true),
      },
      nameOf(run, row),
      namesAgents && agentOf(row),
      barOf(row, axis, time),
      timeOf(row, time),
      units.map((unit) =>
        h(
          "span.run-figure.run-cost",
          { title: row.cost[unit] ? exactly(row.cost[unit], unit, run.currency) : null },
          row.cost[unit] ? rounded(row.cost[unit], unit) : "",
        ),
      ),
    );
  return h(
    "div.run-tree",
    { key: "tree", class: namesAgents && "run-with-agents" },
    heading,
    h(
      "div.run-rows",
      {
        role: "tree",
        tabindex: 0,
        "aria-label": "Steps",
        "aria-activedescendant": shown.includes(selected) ? "run-selected" : null,
        onscroll: redraw,
        onkeydown: (/** @type {KeyboardEvent} */ event) => onKey(event, run, rows, selected, select),
      },
      h("div", { role: "none", style: { height: `${rows.length * ROW_PX}px` } }, shown.map(drawRow)),
    ),
    drawLegend(
      shown.flatMap((row) => row.periods),
      axis,
    ),
  );
}

/** @param {string} unit */
const rank = (unit) => (unit === "money" ? 0 : unit === "tokens" ? 1 : 2);

/**
 * @param {Run} run
 * @param {Row} row
 */
function nameOf(run, row) {
  const onclick = (/** @type {Event} */ event) => {
    event.stopPropagation();
    toggle(run, row);
  };
  const retries =
    row.step && row.label !== null ? noted(row.step, "retries") : row.task.retry_count - (row.tone === "bad" ? 1 : 0);
  const tags = [
    row.mismatch && "replay differs",
    row.label === null && isGraph(row.task) && "graph",
    row.label !== null && row.kind !== "step" && row.kind !== row.name && row.kind,
    (row.step || row.label === null) && retries && retries > 0 && plural(retries, "retry", "retries"),
    row.step?.notes?.replaced && "replaced",
  ];
  return h(
    "span.run-name",
    { title: `${row.name}${row.suffix}`.slice(0, 500) },
    h("span.run-toggle", { "aria-hidden": "true", onclick: row.isExpanded === null ? null : onclick }),
    h("span.state", { class: row.tone, title: row.status }, h("span.unseen", null, `${row.status} `)),
    h("span.run-text", null, h("bdi", null, row.name.slice(0, 200)), h("bdi.muted", null, row.suffix)),
    tags.map((tag) => (tag ? h("span.run-tag", null, tag) : null)),
  );
}

/**
 * Names the agent of a task's latest attempt. A graph has no agent, and shows how far it is instead.
 * @param {Row} row
 */
function agentOf({ label, task, periods }) {
  if (label !== null) return h("span.run-agent", null);
  if (task.reused_from || task.awaits_equal) return h("span.run-agent.muted", null, statusName(task));
  if (isGraph(task)) {
    const count = `${number(task.join.completed)} of ${number(task.join.children)}`;
    const progress = task.status === "waiting" && task.progress > 0 ? `, progress ${percent(task.progress)}` : "";
    return h("span.run-agent.muted", { title: `${count} tasks completed${progress}` }, count);
  }
  const agents = agentsOf(periods);
  return h(
    "span.run-agent",
    { title: agents.join(", ") },
    h("span.run-agent-id", null, h("bdi", null, agents[0] ?? NONE)),
    agents.length > 1 && h("span.muted", null, `+${agents.length - 1}`),
  );
}

/**
 * Shows how long a task was on agents, or how long a step or a graph took.
 * @param {Row} row
 * @param {number} time
 */
function timeOf(row, time) {
  const elapsed = duration(Math.max(0, (row.end ?? time) - row.start));
  if (row.label !== null) return h("span.run-figure", null, row.step ? elapsed : "");
  const totals = totalsOf(row.periods, time).map(({ label, ms }) => `${label}: ${duration(ms)}`);
  const title = [`Duration: ${elapsed}`, ...totals].join("\n");
  if (isGraph(row.task)) return h("span.run-figure", { title }, elapsed);
  const knowsAttempts = row.attempts.length > 0;
  const atLeast = row.attempts.length < row.task.attempts ? "≥" : "";
  return h("span.run-figure", { title }, knowsAttempts ? `${atLeast}${duration(workedMs(row.periods, time))}` : NONE);
}

/**
 * A step is one block. A task has a block for each attempt and for each wait.
 * @param {Row} row
 * @param {Axis} axis
 * @param {number} time
 */
function barOf(row, axis, time) {
  /** @type {(start: number, end: number | null, given: object) => Element} */
  const block = (start, end, given) => h("i", { ...given, style: placeOn(axis, start, end ?? time) });
  return h(
    "span.run-bar",
    { "aria-hidden": "true" },
    axis.folds.slice(0, FOLDS_SHOWN_MAX).map(([from, to]) => block(from, to, { class: "fold" })),
    row.label !== null && block(row.start, row.end, { class: `${WAITS.has(row.kind) ? "pause" : "work"} ${row.tone}` }),
    row.periods.map((period) =>
      block(period.start, period.end, { class: "period", "data-period": period.kind, title: describe(period, time) }),
    ),
  );
}

/**
 * @param {Run} run
 * @param {Row} row
 */
function toggle(run, row) {
  run.expanded.set(row.key, !row.isExpanded);
  run.version += 1;
  if (row.label === null && !row.isExpanded) reload();
  redraw();
}

/**
 * @param {KeyboardEvent} event
 * @param {Run} run
 * @param {Row[]} rows
 * @param {Row} selected
 * @param {(row: Row, isClick: boolean) => void} select
 */
function onKey(event, run, rows, selected, select) {
  if (event.altKey || event.ctrlKey || event.metaKey) return;
  const at = rows.indexOf(selected);
  const go = (/** @type {number} */ index) => select(rows[Math.max(0, Math.min(rows.length - 1, index))], false);
  /** @type {Record<string, () => unknown>} */
  const actions = {
    ArrowDown: () => go(at + 1),
    ArrowUp: () => go(at - 1),
    PageDown: () => go(at + PAGE_ROWS),
    PageUp: () => go(at - PAGE_ROWS),
    Home: () => go(0),
    End: () => go(rows.length),
    ArrowRight: () => (selected.isExpanded === false ? toggle(run, selected) : selected.isExpanded && go(at + 1)),
    ArrowLeft: () => (selected.isExpanded ? toggle(run, selected) : selected.parent && select(selected.parent, false)),
    Enter: () => /** @type {HTMLElement | null} */ (document.querySelector(".run-details"))?.focus(),
  };
  if (!Object.hasOwn(actions, event.key)) return;
  event.preventDefault();
  actions[event.key]();
}

/**
 * Scrolls the tree so that a row is on screen.
 * @param {number} index
 */
export function scrollToRow(index) {
  const rows = scroller();
  if (!rows || index < 0) return;
  const [top, margin] = [index * ROW_PX, 2 * ROW_PX];
  rows.scrollTop = Math.min(top - margin, Math.max(rows.scrollTop, top + ROW_PX + margin - rows.clientHeight));
}
