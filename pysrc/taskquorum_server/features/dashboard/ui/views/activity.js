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
  { ...THROUGHPUT, note: "Tasks submitted and finished in the whole cluster." },
  {
    title: "Work",
    format: number,
    floor: 5,
    lines: [
      { name: "running", column: "running", tone: "first" },
      { name: "waiting", column: "waiting", tone: "second" },
      { name: "slots", column: "slots", tone: "third" },
    ],
    note: "Running tasks and tasks that are waiting for an agent, compared with the slots of all agents.",
  },
  {
    ...ASSIGNMENT,
    note: "The time from a task becoming ready to its assignment, including the wait for a free agent.",
  },
  {
    title: "Leader to this node",
    format: micros,
    floor: 1_000,
    lines: pair("propagation"),
    note: "The time from the leader creating a log entry to this node applying it. Clock differences affect this figure.",
  },
  {
    title: "Disk",
    format: micros,
    floor: 1_000,
    lines: pair("fsync"),
    note: "The time to sync the log to this node's disk. Every write waits for this on a majority of the nodes.",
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
