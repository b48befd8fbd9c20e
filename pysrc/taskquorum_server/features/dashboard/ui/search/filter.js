// @ts-check
// The search form, and the translation of the URL's query into the API's task filter.

import { h } from "../dom.js";
import { moment } from "../format.js";
import { now } from "../live.js";
import { href, tenant } from "../route.js";

/** @typedef {Record<string, string>} Query */
/** @typedef {Record<string, string | boolean>} Filter */

export const UNFINISHED = ["blocked", "delayed", "waiting", "ready", "assigned", "running", "input_required", "parked"];
export const FAILED = ["failed", "parked"];
const STATUSES = [...UNFINISHED, "cancelling", "completed", "failed", "skipped", "cancelled"];

/** @type {Record<string, string>} The filters that have the same name in the URL and in the API, with their labels. */
const LABELS = {
  id: "Id",
  name: "Name",
  task_type: "Type",
  label: "Label",
  status: "Status",
  error_code: "Error code",
  error_message: "Error message",
  parent: "Parent",
  created_after: "Submitted after",
  created_before: "Submitted before",
};

const MINUTE_MS = 60_000;
const PERIODS = new Map([
  ["15m", { text: "Last 15 minutes", ms: 15 * MINUTE_MS }],
  ["1h", { text: "Last hour", ms: 60 * MINUTE_MS }],
  ["24h", { text: "Last 24 hours", ms: 24 * 60 * MINUTE_MS }],
  ["7d", { text: "Last 7 days", ms: 7 * 24 * 60 * MINUTE_MS }],
]);

/** @param {Query} query */
export const isFiltered = (query) => PERIODS.has(query.since) || Object.keys(LABELS).some((name) => query[name]);

/**
 * The list starts with top-level runs, and the form keeps that choice in `scope`. A link that has filters but no scope matches
 * all tasks, as the API does.
 * @param {Query} query
 */
const scopeOf = (query) => query.scope ?? (isFiltered(query) ? "all" : "runs");

/**
 * A search by id or parent always includes children.
 * @param {Query} query
 */
export const isTopLevel = (query) => scopeOf(query) === "runs" && !query.id && !query.parent;

/**
 * Returns the URL of the first page of a search with some filters changed.
 * @param {Query} query
 * @param {import("../route.js").Query} changes
 */
export function searchHref(query, changes) {
  return href("tasks", { ...query, scope: scopeOf(query), cursor: null, tenant: tenant() !== "default" && tenant(), ...changes });
}

/**
 * @param {Query} query
 * @returns {Filter}
 */
export function filterOf(query) {
  /** @type {Filter} */
  const filter = Object.fromEntries(Object.entries(query).filter(([name, value]) => value && Object.hasOwn(LABELS, name)));
  const period = PERIODS.get(query.since);
  if (period) filter.created_after = new Date(now() - period.ms).toISOString();
  if (isTopLevel(query)) filter.top_level = true;
  return filter;
}

/**
 * Returns the filter's conditions as pairs of a label and a value.
 * @param {Filter} filter
 */
export function describe(filter) {
  /** @param {string} name */
  const text = (name) => (name.startsWith("created_") ? moment(filter[name]) : filter[name] || "(empty)");
  return [
    ["Tenant", tenant()],
    ["Scope", filter.top_level ? "Top-level runs" : "All tasks"],
    ...Object.entries(LABELS).map(([name, label]) => name in filter && [label, h("bdi", null, text(name))]),
  ];
}

// ---- the form ------------------------------------------------------------------------------------

/**
 * Converts an RFC 3339 time into the value of a `datetime-local` input, which uses the browser's time zone.
 * @param {string | undefined} text
 */
function localTime(text) {
  const time = new Date(text ?? "");
  return Number.isNaN(time.getTime())
    ? ""
    : new Date(time.getTime() - time.getTimezoneOffset() * MINUTE_MS).toISOString().slice(0, 19);
}

/** @type {(form: HTMLFormElement, query: Query) => void} */
function search(form, query) {
  const values = Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value).trim()]));
  for (const name of ["created_after", "created_before"]) {
    values[name] = values.since === "range" && values[name] ? new Date(values[name]).toISOString() : "";
  }
  // A message pattern belongs to one error code.
  if (values.error_code !== (query.error_code ?? "")) values.error_message = "";
  location.hash = searchHref(query, values);
}

/** @param {Query} query */
export function drawFilter(query) {
  const since = query.since ?? (query.created_after || query.created_before ? "range" : "");
  /** @type {(name: string, attributes?: object) => unknown} */
  const input = (name, attributes) =>
    h(
      "label",
      { key: name },
      h("span", null, LABELS[name]),
      h("input", { name, value: query[name] ?? "", autocomplete: "off", spellcheck: "false", dir: "auto", ...attributes }),
    );
  /** @type {(name: string, label: string, chosen: string, options: string[][]) => unknown} */
  const select = (name, label, chosen, options) =>
    h(
      "label",
      { key: name },
      h("span", null, label),
      h(
        "select",
        { name },
        options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
      ),
    );
  /** @param {string} name */
  const time = (name) => input(name, { type: "datetime-local", step: 1, max: "9999-12-31T00:00", value: localTime(query[name]) });
  const statuses = [...new Set(["", ...STATUSES, query.status ?? ""])].map((name) => [name, name.replaceAll("_", " ") || "Any"]);
  const periods = [["", "Any time"], ...[...PERIODS].map(([name, { text }]) => [name, text]), ["range", "Between…"]];
  return h(
    "form.filter.search",
    {
      key: "filter",
      role: "search",
      "aria-label": "Search tasks",
      onchange: (/** @type {{currentTarget: HTMLFormElement}} */ event) => event.currentTarget.requestSubmit(),
      onsubmit: (/** @type {Event & {currentTarget: HTMLFormElement}} */ event) => {
        event.preventDefault();
        search(event.currentTarget, query);
      },
    },
    input("id", { pattern: "\\s*[0-9a-fA-F\\-]{4,36}\\s*", title: "A whole id, or at least 4 characters of its start or end" }),
    input("name", { placeholder: "contains…", maxlength: 255 }),
    input("task_type", { maxlength: 50 }),
    input("label", { placeholder: "key=value", pattern: "[^=]+=.*", title: "A label as key=value" }),
    input("error_code", { maxlength: 255 }),
    select("status", "Status", query.status ?? "", statuses),
    select("since", "Submitted", since, periods),
    since === "range" && [time("created_after"), time("created_before")],
    h("button", { key: "search", type: "submit" }, "Search"),
  );
}

/**
 * Draws the choice between runs and all tasks, and the filters that have no field in the form.
 * @param {Query} query
 */
export function drawScope(query) {
  /** @type {(scope: string, text: string, isCurrent: boolean) => unknown} */
  const link = (scope, text, isCurrent) =>
    h("a.button", { href: searchHref(query, { scope }), "aria-current": isCurrent && "true" }, text);
  /** @param {string} name */
  const chip = (name) =>
    query[name] &&
    h(
      "a.button.chip",
      { key: name, href: searchHref(query, { [name]: null }), title: "Remove this filter" },
      h("span", null, `${LABELS[name]}: `, h("bdi", null, query[name])),
      "×",
    );
  return [
    h(
      "nav.segments",
      { "aria-label": "Scope of the search" },
      !query.id && !query.parent && link("runs", "Top-level runs", isTopLevel(query)),
      link("all", "All tasks", !isTopLevel(query)),
    ),
    chip("error_message"),
    chip("parent"),
    isFiltered(query) && h("a", { key: "clear", href: href("tasks") }, "Clear filters"),
  ];
}
