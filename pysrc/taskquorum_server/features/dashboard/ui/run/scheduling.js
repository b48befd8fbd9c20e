// @ts-check
// Draws how a task was scheduled: the scores of the agents, and the task's events.

import { h } from "../dom.js";
import { between, clock, duration, level, moment, NONE, number, plural } from "../format.js";
import { agentLink, part, state, table } from "../parts.js";

/** @typedef {Record<string, any>} Fields */

const TERMS = ["match", "success", "load", "fit", "data", "spread"];

/**
 * Lists the agents by score. For an assigned task, it lists the chosen agent and the next best.
 * @param {Fields | null | undefined} why The response of `explain`.
 */
export function drawCandidates(why) {
  if (!why) return null;
  const { decision, agents } = why;
  const chosen = [decision, decision?.instead_of]
    .filter(Boolean)
    .map((one, index) => ({ ...one, feasible: true, lacks: [], chosen: index === 0 }));
  const rows = why.candidates ?? chosen;
  if (!rows.length) return null;
  /** @type {{name: string, num?: boolean, from?: string, cell: (row: Fields) => unknown}[]} */
  const columns = [
    { name: "Agent", cell: (row) => agentLink(row.agent_id) },
    { name: "Standing", cell: (row) => standing(row, why) },
    ...(why.candidates
      ? [{ name: "Score", num: true, cell: (/** @type {Fields} */ row) => h("b", null, level(row.score)) }]
      : []),
    ...TERMS.map((name) => ({ name, num: true, from: "m", cell: (/** @type {Fields} */ row) => level(row.terms?.[name]) })),
  ];
  if (rows.some((/** @type {Fields} */ row) => row.p50_ms !== undefined)) {
    columns.push({ name: "Usual time", num: true, from: "s", cell: (row) => duration(row.p50_ms) });
  }
  const note = why.candidates
    ? `${number(agents.feasible)} of ${plural(agents.known, "agent")} could run the task now. Each term is between 0 and 1.`
    : Object.keys(decision.terms).length
      ? (decision.note ?? "Why it went there: the terms of the chosen agent's score, and those of the next best agent.")
      : "The task was assigned directly, because the agent had a free slot and no other agent is better suited.";
  const key = (/** @type {Fields} */ row) => row.agent_id ?? "unknown";
  return part("Agents", { note }, table({ caption: "Agents by score", columns, rows, key, empty: "" }));
}

/** @type {(row: Fields, why: Fields) => unknown} */
function standing(row, why) {
  if (row.chosen ?? row.agent_id === why.agent_id) return state("assigned", "busy");
  return row.feasible ? state("could run it", "good") : h("span.muted", null, row.lacks.map(lack).join(", "));
}

/** @param {Fields} one */
function lack(one) {
  if (one.constraint === "failed_before") return one.detail;
  if (one.constraint === "failing") return "paused, because it keeps failing this type";
  if (one.constraint === "status") return `it is ${text(one.has)}`;
  if (one.constraint === "task_type") return "it does not run this type";
  const name = [one.constraint.replaceAll("_", " "), one.name].filter(Boolean).join(" ");
  return one.needs === null || one.needs === undefined ? name : `${name}: ${text(one.has)} of ${text(one.needs)}`;
}

/** @param {unknown} value */
const text = (value) => (Array.isArray(value) ? value.join(" ") || "none" : String(value ?? "none"));

/** @param {Fields[] | undefined} events */
export function drawEvents(events) {
  if (!events) return null;
  const rows = events.map((event, index) => ({ ...event, index, since: index ? between(events[index - 1].at, event.at) : null }));
  /** @type {{name: string, num?: boolean, fill?: boolean, from?: string, cell: (row: Fields) => unknown}[]} */
  const columns = [
    { name: "Time", cell: (row) => h("time", { datetime: row.at, title: moment(row.at) }, clock(Date.parse(row.at))) },
    { name: "After", num: true, cell: (row) => (row.since === null ? NONE : duration(row.since)) },
    {
      name: "Event",
      fill: true,
      cell: (row) => [row.type.replaceAll("_", " "), row.reason && h("span.muted", null, ` ${row.reason}`)],
    },
    { name: "Agent", from: "s", cell: (row) => (row.agent_id ? agentLink(row.agent_id) : "") },
    { name: "Epoch", num: true, from: "s", cell: (row) => number(row.epoch) },
    { name: "Revision", num: true, from: "m", cell: (row) => number(row.revision) },
  ];
  const key = (/** @type {Fields} */ row) => row.index;
  return part("Timeline", null, table({ caption: "Timeline", columns, rows, key, empty: "There are no events yet." }));
}
