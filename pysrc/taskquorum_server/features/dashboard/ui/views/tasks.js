// Tasks, newest first, by status, type and label. A task's own page is task.js.

import { get } from "../api.js";
import { h } from "../dom.js";
import { between, duration, number } from "../format.js";
import { now } from "../live.js";
import { ago, agentLink, bar, button, marks, state, table, taskLink } from "../parts.js";
import { href, tenant } from "../route.js";

export const title = "Tasks";
export const kinds = ["task"];

const STATUSES = [
  "blocked",
  "delayed",
  "waiting",
  "ready",
  "assigned",
  "running",
  "cancelling",
  "input_required",
  "parked",
  "completed",
  "failed",
  "skipped",
  "cancelled",
];
const PAGE = 50; // A page brings the data and results of its tasks along: these may be large.

export const load = ({ query }, signal) => get(
  "/tasks/distributed",
  { ...query, tenant: tenant(), limit: PAGE, consistency: "local" },
  signal,
);

export function draw(page, { query }) {
  return [filter(query), list(page.items, query), pages(page, query)];
}

/** The filter is the address: what is chosen can be linked to. */
function filter(query) {
  const apply = (event) => {
    event.preventDefault();
    location.hash = href("tasks", Object.fromEntries(new FormData(event.currentTarget.form ?? event.currentTarget)));
  };
  const field = (name, label, given = {}) => h(
    "label",
    null,
    h("span", null, label),
    h("input", { name, value: query[name] ?? "", onchange: apply, autocomplete: "off", spellcheck: "false", ...given }),
  );
  return h(
    "form.filter",
    { key: "filter", onsubmit: apply, role: "search", "aria-label": "Which tasks" },
    h(
      "label",
      null,
      h("span", null, "Status"),
      h(
        "select",
        { name: "status", onchange: apply },
        h("option", { value: "", selected: !query.status }, "all"),
        STATUSES.map((name) => h("option", { value: name, selected: query.status === name }, name.replaceAll("_", " "))),
      ),
    ),
    field("task_type", "Type", { maxlength: 50 }),
    field("label", "Label", { placeholder: "key=value", pattern: "[^=]+=.*" }),
    Object.keys(query).length > 0 && button("Show all", () => (location.hash = href("tasks"))),
  );
}

export const took = (task) => (
  task.started_at ? duration(between(task.started_at, task.completed_at ?? new Date(now()).toISOString())) : "–"
);

function list(rows, query) {
  const columns = [
    { name: "Task", cell: (task) => [taskLink(task.id), task.name && h("span.muted", null, " ", task.name)] },
    { name: "Type", cell: (task) => task.task_type },
    { name: "Status", cell: (task) => state(task.status) },
    {
      name: "Progress",
      from: "m",
      cell: (task) => (
        task.status === "running"
          ? bar(task.progress, `${Math.round(task.progress * 100)} %`)
          : h("span.muted", null, task.error?.code ?? "")
      ),
    },
    { name: "Agent", from: "s", cell: (task) => agentLink(task.assigned_agent_id) },
    { name: "Priority", num: true, from: "l", cell: (task) => number(task.priority) },
    { name: "Attempts", num: true, from: "l", cell: (task) => number(task.attempts) },
    { name: "Labels", from: "l", cell: (task) => marks(task.labels) },
    { name: "Submitted", num: true, cell: (task) => ago(task.created_at) },
    { name: "Ran", num: true, from: "s", cell: took },
  ];
  const empty = Object.keys(query).length ? "No task is like that." : `The tenant ${tenant()} has no task yet.`;
  return table({ caption: "Tasks", columns, rows, key: (task) => task.id, empty });
}

function pages(page, query) {
  const { cursor } = query;
  return h(
    "nav.pages",
    { key: "pages", "aria-label": "Pages of tasks" },
    cursor && h("a", { href: href("tasks", { ...query, cursor: null }) }, "Newest"),
    page.next_cursor && h("a", { href: href("tasks", { ...query, cursor: page.next_cursor }) }, "Older"),
  );
}
