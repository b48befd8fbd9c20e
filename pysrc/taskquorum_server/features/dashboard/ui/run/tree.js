// @ts-check
// Draws a run's rows as a tree on a time axis. Only the rows on screen exist in the page, so a run can have many thousands.

import { h } from "../dom.js";
import { duration, exactly, plural, rounded } from "../format.js";
import { now } from "../live.js";
import { redraw, reload } from "../route.js";
import { axisOf } from "./axis.js";
import { noted } from "./steps.js";

/** @import { Axis } from "./axis.js" */
/** @import { Row } from "./rows.js" */
/** @import { Run } from "./store.js" */

/** The height of `.run-row` in run.css. */
const ROW_PX = 28;
const ROWS_AROUND = 12;
const PAGE_ROWS = 15;
const INDENT_MAX = 8;
const FOLDS_SHOWN_MAX = 20;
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
  const heading = h(
    "div.run-row.run-heading",
    { "aria-hidden": "true" },
    h("span.run-name", null, "Step"),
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
      barOf(row, axis, time),
      h("span.run-figure", null, row.step || row.label === null ? duration(Math.max(0, (row.end ?? time) - row.start)) : ""),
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
    { key: "tree" },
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
    axis.folds.length > 0 && h("p.note", null, "Hatched periods are shortened."),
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
 * A task is a thin line with a block for each attempt, so its waits are the gaps between the blocks.
 * @param {Row} row
 * @param {Axis} axis
 * @param {number} time
 */
function barOf(row, axis, time) {
  /** @type {(name: string, start: number, end: number | null, title?: string) => Element} */
  const block = (name, start, end, title) => {
    const left = axis.percentOf(start);
    const width = Math.max(0, axis.percentOf(end ?? time) - left);
    return h("i", { class: name, title, style: { left: `${left.toFixed(2)}%`, width: `${width.toFixed(2)}%` } });
  };
  const { task, attempts, tone } = row;
  const ranFrom = task.attempts > 1 || task.join ? row.start : Date.parse(task.started_at);
  return h(
    "span.run-bar",
    { "aria-hidden": "true" },
    axis.folds.slice(0, FOLDS_SHOWN_MAX).map(([from, to]) => block("fold", from, to)),
    row.label !== null
      ? block(`${WAITS.has(row.kind) ? "pause" : "work"} ${tone}`, row.start, row.end)
      : [
          block("life", row.start, row.end),
          attempts.map((one) =>
            block(`attempt ${one.hasFailed ? "bad" : ""}`, one.start, one.end, `Attempt ${one.number}: ${one.outcome}`),
          ),
          !attempts.length && ranFrom ? block(`attempt ${tone}`, ranFrom, row.end) : null,
        ],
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
