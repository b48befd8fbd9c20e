// One task: where it is and why, which agent could take it, its steps, timeline, logs, data and result.

import { cancelTask, rescheduleTask, retryTask } from "../actions.js";
import { find, get, request } from "../api.js";
import { h } from "../dom.js";
import { between, clock, duration, level, moment, number, plural } from "../format.js";
import { ENDED, agentLink, ago, bar, button, facts, json, marks, part, state, table, taskLink } from "../parts.js";
import { drawSteps, loadSteps } from "./steps.js";
import { took } from "./tasks.js";

export const kinds = ["task"];
export const title = (data) => data?.task.task_type ?? "Task";

const HELD = new Set(["assigned", "running", "cancelling"]);
/** An attempt records steps without any event, and a load reads only one page of them. */
export const everyMs = (data) => (data && (HELD.has(data.task.status) || data.steps?.complete === false) ? 1_000 : null);

const TERMS = ["match", "success", "load", "fit", "data", "spread"];

export async function load({ id, query }, signal) {
  const at = `/tasks/${encodeURIComponent(id)}`;
  const local = { consistency: "local" };
  const [task, why, logs] = await Promise.all([
    get(`/tasks/distributed/${encodeURIComponent(id)}`, { ...local, include: "events" }, signal),
    find(`${at}/explain`, {}, signal),
    request(
      "GET",
      `${at}/logs`,
      { query: { ...local, attempt: query.attempt }, signal },
    ).then((answer) => answer.text(), () => ""),
  ]);
  return { task, why, logs, steps: await loadSteps(task, signal) };
}

/** Whether a change of these tasks matters here. */
export const concerns = (tasks, { id }) => tasks.includes(id);

export function draw({ task, why, logs, steps }, { id, query }) {
  return [
    h("p.crumbs", { key: "crumbs" }, h("a", { href: "#/tasks" }, "Tasks"), " / ", h("code", null, task.id)),
    h(
      "div.headline",
      { key: "state" },
      state(task.status),
      task.status === "running" && bar(task.progress, `${Math.round(task.progress * 100)} %`),
      task.progress_message && h("span.muted", null, task.progress_message),
      tools(task),
    ),
    why && h(
      "div.why",
      { key: "why" },
      h("p", null, h("b", null, "Now: "), why.why),
      why.would_run.length > 0 && h("p", null, h("b", null, "Nearest to it: "), why.would_run.join("; ")),
    ),
    task.error && h("p.bad", { key: "error" }, h("b", null, task.error.code), ` ${task.error.message}`),
    about(task, why),
    drawSteps(task, steps),
    candidates(why),
    timeline(task.events),
    logged(task, logs, query),
    part("Data", null, json(task.task_data)),
    ENDED.has(task.status) && part(
      "Result",
      null,
      task.result === null ? h("p.empty", null, "It has none.") : json(task.result),
    ),
  ];
}

function tools(task) {
  const ended = ENDED.has(task.status);
  return h(
    "span.tools",
    null,
    (task.join || task.parent_task_id || task.dependencies.length > 0) && h("a.button", { href: `#/graphs/${task.id}` }, "Graph"),
    ["parked", "failed"].includes(task.status) && button("Try again…", () => retryTask(task)),
    !ended && task.status !== "parked" && !task.join && button("Reschedule…", () => rescheduleTask(task)),
    !ended && button("Cancel…", () => cancelTask(task), { class: "danger" }),
  );
}

function about(task, why) {
  const needs = Object.fromEntries(Object.entries(task.requirements.capabilities).map(([name, need]) => [name, need.min]));
  return facts([
    ["Agent", task.assigned_agent_id && agentLink(task.assigned_agent_id)],
    ["Part of", task.parent_task_id && taskLink(task.parent_task_id)],
    ["Name", task.name],
    ["Attempt", `${number(task.attempts)}, epoch ${number(task.epoch)}`],
    ["Priority", number(task.priority)],
    ["Submitted", ago(task.created_at)],
    ["Ran", took(task)],
    [
      "Expected",
      why?.predicted?.p50_ms ? `${duration(why.predicted.p50_ms)}, at most ${duration(why.predicted.p90_ms)} in 9 of 10` : null,
    ],
    ["Starts about", why?.predicted_start && task.status === "ready" ? moment(why.predicted_start) : null],
    ["Deadline", task.deadline && moment(task.deadline)],
    ["Needs", Object.keys(needs).length ? marks(needs, level) : null],
    ["Resources", Object.keys(task.requirements.resources).length ? marks(task.requirements.resources) : null],
    ["Labels", Object.keys(task.labels).length ? marks(task.labels) : null],
    ["Budget", task.budget],
    ["Cost", Object.keys(task.cost).length ? marks(task.cost, number) : null],
    ["Cost of steps", Object.keys(task.steps?.cost ?? {}).length ? marks(task.steps.cost, number) : null],
    ["Writes", task.writes?.join(", ")],
    ["Reads", task.reads?.join(", ")],
  ]);
}

// ---- which agent ---------------------------------------------------------------------------------

/** The agents by their score, or, once it was given to one, that one and the next best. */
function candidates(why) {
  if (!why) return null;
  const { decision } = why;
  const chosen = decision && [decision, decision.instead_of].filter(Boolean).map(
    (one, at) => ({ ...one, feasible: true, lacks: [], chosen: at === 0 }),
  );
  const rows = why.candidates ?? chosen ?? [];
  if (!rows.length) return null;
  const term = (name) => (
    { name, num: true, from: "m", cell: (row) => (row.terms ? level(row.terms[name]) : h("span.muted", null, "–")) }
  );
  const columns = [
    { name: "Agent", cell: (row) => agentLink(row.agent_id) },
    { name: "Standing", cell: (row) => standing(row, why) },
    ...(why.candidates ? [{ name: "Score", num: true, cell: (row) => h("b", null, level(row.score)) }] : []),
    ...TERMS.map(term),
  ];
  const { agents } = why;
  const note = why.candidates
    ? `${number(agents.feasible)} of ${plural(agents.known, "agent")} could take it now. Terms go from 0 to 1.`
    : Object.keys(decision.terms).length
      ? "Why it went there: the terms of the score, and those of the next best agent."
      : "It went there without a decision: there was room, and no other agent suits such tasks better.";
  return part(
    "Agents for it",
    { note },
    table({ caption: "Agents by score", columns, rows, key: (row) => row.agent_id ?? "unknown", empty: "" }),
  );
}

function standing(row, why) {
  if (row.chosen ?? row.agent_id === why.agent_id) return state("has it", "busy");
  return row.feasible ? state("could take it", "good") : h("span.muted", null, row.lacks.map(lack).join(", "));
}

const lack = (one) => {
  const name = [one.constraint.replaceAll("_", " "), one.name].filter(Boolean).join(" ");
  return one.needs === null || one.needs === undefined ? name : `${name}: ${text(one.has)} of ${text(one.needs)}`;
};
const text = (value) => (Array.isArray(value) ? value.join(" ") || "none" : String(value ?? "none"));

// ---- what happened -------------------------------------------------------------------------------

function timeline(events) {
  const rows = events.map((event, at) => ({ ...event, at_number: at, since: at ? between(events[at - 1].at, event.at) : null }));
  const columns = [
    { name: "Time", cell: (row) => h("time", { datetime: row.at, title: moment(row.at) }, clock(Date.parse(row.at))) },
    { name: "After", num: true, cell: (row) => (row.since === null ? "" : duration(row.since)) },
    {
      name: "What",
      fill: true,
      cell: (row) => [row.type.replaceAll("_", " "), row.reason && h("span.muted", null, ` ${row.reason}`)],
    },
    { name: "Agent", cell: (row) => (row.agent_id ? agentLink(row.agent_id) : "") },
    { name: "Epoch", num: true, from: "s", cell: (row) => number(row.epoch) },
    { name: "Revision", num: true, from: "m", cell: (row) => number(row.revision) },
  ];
  return part(
    "Timeline",
    null,
    table({ caption: "Timeline", columns, rows, key: (row) => row.at_number, empty: "Nothing yet." }),
  );
}

function logged(task, logs, query) {
  const lines = logs.split("\n").filter(Boolean).map((line) => JSON.parse(line));
  const shown = Number(query.attempt ?? task.attempts);
  const attempts = Array.from({ length: Math.min(task.attempts, 20) }, (_, at) => task.attempts - at).reverse();
  const tools = task.attempts > 1 && attempts.map((one) => h(
    "a.button",
    { href: `#/tasks/${task.id}?attempt=${one}`, "aria-current": one === shown ? "true" : null },
    `Attempt ${one}`,
  ));
  const row = (line, at) => h(
    "li",
    { key: at, class: line.level === "error" ? "bad" : "" },
    h("span.num", null, line.t ? clock(Date.parse(line.t)) : ""),
    ` ${line.level ?? ""} `,
    h("span", null, line.text),
  );
  return part(
    "Log",
    { tools },
    lines.length ? h("ol.log", { tabindex: 0, "data-follow": !ENDED.has(task.status) }, lines.map(row)) : h("p.empty", null, "This attempt logged nothing."),
  );
}
