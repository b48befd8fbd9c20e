// @ts-check
// Translates the URL's query into the API's task filter, and draws the choice of its scope.

import { h } from "../dom.js";
import { moment } from "../format.js";
import { now } from "../live.js";
import { href, tenant } from "../route.js";

/** @typedef {Record<string, string>} Query */
/** @typedef {Record<string, string | boolean>} Filter */

export const UNFINISHED = ["blocked", "delayed", "waiting", "ready", "assigned", "running", "input_required", "parked"];
export const STATUSES = [...UNFINISHED, "cancelling", "completed", "failed", "skipped", "cancelled"];
export const FAILED = ["failed", "parked"];

/** @type {Record<string, string>} The filters that have the same name in the URL and in the API, with their labels. */
const LABELS = {
  text: "Name, type or id",
  id: "Id",
  name: "Name",
  task_type: "Type",
  label: "Label",
  status: "Status",
  error_code: "Error code",
  error_message: "Error message",
  budget: "Budget",
  session: "Session",
  has_warnings: "Has warnings",
  warning: "Warning",
  parent: "Parent",
  created_after: "Submitted after",
  created_before: "Submitted before",
};

/** @type {Record<string, number>} */
const UNIT_MS = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Returns the length of an age such as "15m", or null for any other text. */
export function periodMs(text = "") {
  const [, count, unit] = /^([1-9]\d{0,3})([smhd])$/.exec(text) ?? [];
  return unit ? Number(count) * UNIT_MS[unit] : null;
}

/** @param {Query} query */
export const isFiltered = (query) => periodMs(query.since) !== null || Object.keys(LABELS).some((name) => query[name]);

/**
 * The list starts with top-level runs, and the search box keeps that choice in `scope`. A link that has filters but no scope matches
 * all tasks, as the API does.
 * @param {Query} query
 */
const scopeOf = (query) => query.scope ?? (isFiltered(query) ? "all" : "runs");

/**
 * A search by id or parent always includes children. Text counts as an id if it is a whole id or 8 hex digits.
 * @param {Query} query
 */
const namesTask = (query) => Boolean(query.id || query.parent) || /^[0-9a-f]{8}([0-9a-f-]{28})?$/i.test(query.text ?? "");

/** @param {Query} query */
export const isTopLevel = (query) => scopeOf(query) === "runs" && !namesTask(query);

/**
 * Returns the URL of the first page of a search with some filters changed.
 * @param {Query} query
 * @param {import("../route.js").Query} changes
 */
export function searchHref(query, changes) {
  return href("tasks", { ...query, scope: scopeOf(query), cursor: null, ...changes });
}

/**
 * @param {Query} query
 * @returns {Filter}
 */
export function filterOf(query) {
  /** @type {Filter} */
  const filter = Object.fromEntries(Object.entries(query).filter(([name, value]) => value && Object.hasOwn(LABELS, name)));
  const period = periodMs(query.since);
  if (period) filter.created_after = new Date(now() - period).toISOString();
  if (filter.has_warnings) filter.has_warnings = true;
  if (isTopLevel(query)) filter.top_level = true;
  return filter;
}

/**
 * Returns the filter's conditions as pairs of a label and a value.
 * @param {Filter} filter
 */
export function describe(filter) {
  /** @param {string} name */
  const text = (name) => (name.startsWith("created_") ? moment(filter[name]) : String(filter[name]) || "(empty)");
  return [
    ["Tenant", tenant()],
    ["Scope", filter.top_level ? "Top-level runs" : "All tasks"],
    ...Object.entries(LABELS).map(([name, label]) => name in filter && [label, h("bdi", null, text(name))]),
  ];
}

/**
 * Draws the choice between runs and all tasks.
 * @param {Query} query
 */
export function drawScope(query) {
  /** @type {(scope: string, text: string, isCurrent: boolean) => unknown} */
  const link = (scope, text, isCurrent) =>
    h("a.button", { href: searchHref(query, { scope }), "aria-current": isCurrent && "true" }, text);
  return [
    h(
      "nav.segments",
      { "aria-label": "Scope of the search" },
      !namesTask(query) && link("runs", "Top-level runs", isTopLevel(query)),
      link("all", "All tasks", !isTopLevel(query)),
    ),
    isFiltered(query) && h("a", { key: "clear", href: href("tasks") }, "Clear filters"),
  ];
}
