// What several views show: states, tables, facts, links to objects.

import { h } from "./dom.js";
import { between, duration, exactly, moment, rounded, short } from "./format.js";
import { now } from "./live.js";

const TONES = {
  good: ["healthy", "up", "completed", "reused", "leader", "agrees"],
  busy: ["running", "assigned", "voter", "observer"],
  wait: ["ready", "waiting", "blocked", "delayed", "draining", "drained", "cancelling", "lagging", "suspect", "cordoned", "input_required", "open"],
  bad: ["failed", "parked", "down", "damaged", "lost", "differs", "critical"],
};
const TONE_OF = new Map(Object.entries(TONES).flatMap(([tone, names]) => names.map((name) => [name, tone])));

/** The statuses of a task that has ended. */
export const ENDED = new Set(["completed", "failed", "skipped", "cancelled"]);

/** What a state means: good, busy, wait, bad or idle. */
export const toneOf = (name) => TONE_OF.get(name) ?? "idle";

/** A state as a dot and its name: colour never says it alone. */
export const state = (name, tone = toneOf(name)) => h("span.state", { class: tone }, (name ?? "unknown").replaceAll("_", " "));

/** Whether a wait asks a person for something. Any other wait only listens for a signal. */
export const asksPerson = (wait) => Boolean(wait.prompt) || !wait.signal;

/** A task's status in words. The API's `input_required` covers both questions and signals. */
export function statusName(task) {
  if (task.reused_from) return "reused";
  if (task.awaits_equal) return "awaiting equal task";
  return task.awaits_signal || (task.waits_for && !asksPerson(task.waits_for)) ? "awaiting signal" : task.status;
}

export const taskState = (task) => state(statusName(task));

/** A rounded amount followed by `label`. Its tooltip has all the digits. */
export const quantity = (amount, unit, currency = "", label = unit === "money" ? currency : unit) =>
  amount === undefined ? "–" : h("span", { title: exactly(amount, unit, currency) }, `${rounded(amount, unit)} ${label}`.trim());

/** The amounts of a cost, such as "0.042 USD, 1,200 tokens", or null if it has none. */
export function quantities(cost, currency) {
  const parts = Object.entries(cost ?? {}).map(([unit, amount], at) => [at > 0 && ", ", quantity(amount, unit, currency)]);
  return parts.length ? parts : null;
}

/** How long ago a time was, with the time itself on its title. */
export function ago(text) {
  if (!text) return h("span.muted", null, "–");
  const passed = now() - Date.parse(text);
  return h(
    "time.num",
    { datetime: text, title: moment(text) },
    passed >= 0 ? duration(passed < 1000 ? 0 : Math.floor(passed / 1000) * 1000) : `in ${duration(-passed)}`,
  );
}

/** The time from a task's submission to its end, or until now. Waits and earlier attempts are included. */
export const took = (task) => duration(between(task.created_at, task.completed_at ?? new Date(now()).toISOString()));

export const taskLink = (id, text = short(id)) => (
  id ? h("a.id", { href: `#/tasks/${encodeURIComponent(id)}`, title: id }, text) : h("span.muted", null, "–")
);

/** A link to a task that shows its name or type, followed by its short id. */
export const namedTask = (task) => h("span.named", null, h("bdi", null, task.task_name ?? task.task_type), " ", taskLink(task.task_id));

export const agentLink = (id) => (
  id ? h("a.id", { href: `#/agents/${encodeURIComponent(id)}` }, id) : h("span.muted", null, "–")
);

/** Names with values as small marks: capabilities, labels, resources. */
export const marks = (given, write = String) => {
  const entries = Object.entries(given ?? {});
  return entries.length
    ? h("span.marks", null, entries.map(([name, value]) => h("span.mark", null, name, " ", h("b.num", null, write(value, name)))))
    : h("span.muted", null, "–");
};

/** A bar from 0 to 1 with its value in words; `tone` colours it. */
export const bar = (share, words, tone = "") =>
  h(
    "span.bar",
    null,
    h(
      "svg",
      { viewBox: "0 0 100 6", preserveAspectRatio: "none", "aria-hidden": "true", class: tone },
      h("rect.track", { width: 100, height: 6 }),
      h("rect.fill", { width: Math.max(0, Math.min(1, share || 0)) * 100, height: 6 }),
    ),
    h("span.num", null, words),
  );

/**
 * @template Row
 * @typedef {{name: unknown, cell: (row: Row) => unknown, num?: boolean, fill?: boolean, from?: string}} Column
 */

/**
 * A table. `columns` are {name, cell(row), num?, fill?, from?}: numbers stand right, what is left of the width goes to `fill`,
 * and a column with `from` ("s", "m", "l", "xl") is only shown on pages at least so wide. Rows are known by `key(row)`;
 * `empty` is said instead of no rows.
 */
export function table({ caption, columns, rows, key, empty }) {
  if (!rows.length) return h("p.empty", { key: caption }, empty);
  const kind = (column) => [
    column.num && "num",
    column.fill && "fill",
    column.from && `from-${column.from}`,
  ].filter(Boolean).join(" ");
  return h(
    "div.scroll",
    { key: caption, tabindex: 0, role: "region", "aria-label": caption },
    h(
      "table",
      null,
      h("caption.unseen", null, caption),
      h("thead", null, h("tr", null, columns.map((column) => h("th", { scope: "col", class: kind(column) }, column.name)))),
      h(
        "tbody",
        null,
        rows.map(
          (row) => h("tr", { key: key(row) }, columns.map((column) => h("td", { class: kind(column) }, column.cell(row)))),
        ),
      ),
    ),
  );
}

/** Pairs of a name and what it is. */
export const facts = (pairs) =>
  h(
    "dl.facts",
    null,
    pairs.filter((pair) => pair && pair[1] !== null && pair[1] !== undefined).map(
      ([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value)),
    ),
  );

/** A part of a view under its own heading, with buttons beside it. */
export const part = (title, given, ...content) => h(
  "section.part",
  { key: title },
  h("header", null, h("h2", null, title), given?.note && h("p.muted", null, given.note), h("span.tools", null, given?.tools)),
  content,
);

export const button = (text, onclick, given = {}) => h("button", { type: "button", onclick, ...given }, text);

export const json = (value) => h("pre", { tabindex: 0 }, JSON.stringify(value, null, 2));

/** A whole value: a string as wrapped text, and anything else as JSON. */
export const value = (given) => (typeof given === "string" ? h("pre.text", { tabindex: 0, dir: "auto" }, given) : json(given));

/** A button that copies text. Browsers offer the clipboard only on HTTPS and localhost, so there is no button elsewhere. */
export function copyButton(text, label = "Copy") {
  const copy = ({ currentTarget }) => navigator.clipboard.writeText(text).then(
    () => (currentTarget.textContent = "Copied"),
    () => (currentTarget.textContent = "Copying failed"),
  );
  return navigator.clipboard ? button(label, copy) : null;
}

/**
 * Returns the names of the signals that a task is waiting for.
 * @type {(task: Record<string, any>) => string[]}
 */
export const awaitedSignals = (task) => [
  ...new Set((task.questions ?? []).flatMap((/** @type {any} */ wait) => wait.signal ?? [])),
];
