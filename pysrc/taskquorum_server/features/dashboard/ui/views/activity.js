// Throughput and latency as they move, as this node sees them.

import { chart, THROUGHPUT } from "../chart.js";
import { h } from "../dom.js";
import { micros, number } from "../format.js";
import { live } from "../live.js";
import { state } from "../parts.js";

export const title = "Throughput and latency";
export const kinds = [];

const pair = (name) => [
  { name: "p50", column: `${name}_p50_us`, tone: "first" },
  { name: "p99", column: `${name}_p99_us`, tone: "second" },
];

export const ASSIGNMENT = { title: "Ready to assigned", format: micros, floor: 1_000, lines: pair("assignment") };

const CHARTS = [
  { ...THROUGHPUT, note: "Tasks of the whole cluster." },
  {
    title: "Work",
    format: number,
    floor: 5,
    lines: [
      { name: "running", column: "running", tone: "first" },
      { name: "waiting", column: "waiting", tone: "second" },
      { name: "slots", column: "slots", tone: "third" },
    ],
    note: "Tasks that run and tasks that are ready for an agent, against the slots of all agents.",
  },
  {
    ...ASSIGNMENT,
    note: "From the moment at which a task could start until an agent has it; waiting for a free agent is part of it.",
  },
  {
    title: "Leader to this node",
    format: micros,
    floor: 1_000,
    lines: pair("propagation"),
    note: "From the leader's stamp on an entry until it holds here, by the clocks of both.",
  },
  {
    title: "Disk",
    format: micros,
    floor: 1_000,
    lines: pair("fsync"),
    note: "One sync of the log on this node's disk: no write is answered before a majority has done it.",
  },
];

export function draw() {
  const tasks = Object.entries(live.status.tasks ?? {});
  const one = ([name, count]) => h(
    "li",
    { key: name },
    h("a", { href: `#/tasks?status=${name}` }, state(name, count ? undefined : "idle")),
    h("b.num", { class: count ? "" : "muted" }, number(count)),
  );
  return h(
    "div.charts",
    { key: "charts" },
    CHARTS.map(chart),
    h("section.chart", { key: "statuses" }, h("h3", null, "Tasks by status"), h("ul.counts", null, tasks.map(one))),
  );
}
