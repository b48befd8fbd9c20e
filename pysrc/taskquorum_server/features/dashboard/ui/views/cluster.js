// The cluster at a glance: who leads, whether all agree, what it does, and who sees whom.

import { find } from "../api.js";
import { chart, THROUGHPUT } from "../chart.js";
import { h } from "../dom.js";
import { clock, micros, number, percent, plural } from "../format.js";
import { live } from "../live.js";
import { drainNode, resumeNode, transferLeader } from "../operator_actions.js";
import { ENDED, ago, bar, button, marks, part, state, table } from "../parts.js";
import { ASSIGNMENT } from "./activity.js";

export const title = "Cluster";
export const kinds = ["node", "agent"];
export const everyMs = 3_000; // Whether nodes see each other changes without any event.
export const drawsAtOnce = true; // Most of it comes with the stream.

export const load = (_, signal) => find("/cluster/views", {}, signal);

export function draw(views) {
  const { status } = live;
  const charts = h("div.charts", { key: "charts" }, chart(THROUGHPUT), chart(ASSIGNMENT));
  return [
    figures(status),
    charts,
    nodes(status),
    h("div.pair", { key: "agreement" }, sight(status, views), soundness(status)),
    log(),
  ];
}

function figures(status) {
  const { quorum, tasks = {} } = status;
  const figure = (name, value, note, bad) => h(
    "div.figure",
    { key: name, class: bad ? "bad" : "" },
    h("dt", null, name),
    h("dd", null, value),
    h("dd.muted", null, note),
  );
  const alive = Object.entries(tasks).filter(([name]) => !ENDED.has(name));
  return h(
    "dl.figures",
    { key: "figures" },
    figure("Leader", status.leader ?? "none", `term ${number(status.term)}`, !status.leader),
    figure(
      "Quorum",
      `${quorum.healthy} of ${quorum.voters}`,
      quorum.has_quorum ? "voters healthy" : "no majority, so writes are unavailable",
      !quorum.has_quorum,
    ),
    figure("Committed", number(status.commit_index), `${number(status.commit_index - status.applied_index)} not yet applied here`),
    figure(
      "State hash",
      agreement(status.state_hash.agrees),
      `at entry ${number(status.state_hash.index)}`,
      status.state_hash.agrees === false,
    ),
    figure(
      "Unfinished tasks",
      number(alive.reduce((sum, [, count]) => sum + count, 0)),
      `${number(tasks.running ?? 0)} running, ${number(tasks.ready ?? 0)} ready`,
    ),
    figure("Agents", number(status.live_agents), "available"),
  );
}

const agreement = (agrees) => (agrees === null || agrees === undefined ? "unknown" : agrees ? "agrees" : "differs");

function nodes(status) {
  const columns = [
    {
      name: "Node",
      cell: (node) => h("b", null, node.node_id, node.node_id === live.nodeId && h("span.muted.from-s", null, " this node")),
    },
    { name: "Status", cell: (node) => [state(node.status), node.lagging && h("div.wrapped.note", null, node.lagging)] },
    { name: "Role", cell: (node) => (node.node_role === "leader" ? h("b.accent", null, "leader") : node.node_role) },
    { name: "Lag", num: true, from: "s", cell: (node) => (node.node_id === status.leader ? "0" : number(node.lag)) },
    { name: "Load", num: true, from: "s", cell: (node) => percent(node.load_factor) },
    { name: "Agents", num: true, from: "s", cell: (node) => number(node.agents) },
    { name: "Capabilities", from: "l", cell: (node) => marks(node.capabilities) },
    { name: "Last heartbeat", num: true, from: "m", cell: (node) => ago(node.last_heartbeat) },
    { name: "Clock skew", num: true, from: "xl", cell: (node) => micros(node.clock_skew_us) },
    {
      name: "HTTP",
      from: "xl",
      cell: (node) => (
        node.http_address ? h("a.id", { href: `${location.protocol}//${node.http_address}/ui/` }, node.http_address) : "–"
      ),
    },
    {
      name: h("span.unseen", null, "Actions"),
      cell: (node) =>
        ["draining", "drained"].includes(node.status)
          ? button("End drain…", () => resumeNode(node), { "aria-label": `End the drain of ${node.node_id}` })
          : button("Drain…", () => drainNode(node), { "aria-label": `Drain ${node.node_id}` }),
    },
  ];
  const moving = status.membership.changes.map((change) => `${change.node_id}: ${change.progress}`);
  const transfer = status.snapshot ?? status.snapshot_in;
  return part(
    "Nodes",
    { note: moving.join("; "), tools: button("Transfer leadership…", transferLeader) },
    table({
      caption: "Nodes of the cluster",
      columns,
      rows: status.nodes,
      key: (node) => node.node_id,
      empty: "This node has not contacted any other node yet.",
    }),
    transfer && h(
      "p",
      { key: "snapshot" },
      `A snapshot is ${transfer.phase} `,
      bar((transfer.bytes_sent ?? transfer.bytes_received) / transfer.bytes_total, `${number(transfer.bytes_total / 1e6)} MB`),
    ),
  );
}

function seen(row, name) {
  if (row.problem) return h("span.muted", null, "–");
  return row.node_id === name ? h("span.muted", null, "itself") : state(row.sees[name]);
}

/** A row says what one node thinks of each other: a cut network shows as rows that differ. */
function sight(status, views) {
  const rows = views?.views ?? [];
  const names = status.nodes.map((node) => node.node_id);
  const columns = [
    { name: "Seen by", cell: (row) => h("b", null, row.node_id) },
    ...names.map((name) => ({ name, cell: (row) => seen(row, name) })),
    { name: "Its leader", cell: (row) => row.problem ?? row.leader ?? "none" },
    { name: "Term", num: true, from: "m", cell: (row) => number(row.term) },
  ];
  const answered = rows.filter((row) => !row.problem);
  const split = new Set(answered.map((row) => row.leader)).size > 1;
  const note = split
    ? "The nodes report different leaders. An election is in progress, or the network is partitioned."
    : rows.length ? `${answered.length} of ${plural(rows.length, "node")} responded.` : null;
  return part(
    "Connectivity",
    { note },
    table({ caption: "The status that each node reports for the others", columns, rows, key: (row) => row.node_id, empty: "Contacting the nodes…" }),
  );
}

function soundness(status) {
  const columns = [
    { name: "Node", cell: (row) => h("b", null, row.node_id) },
    { name: "Agrees", cell: (row) => state(row.agrees === null ? null : row.agrees ? "agrees" : "differs") },
    { name: "At entry", num: true, cell: (row) => number(row.index) },
    { name: "Hash", from: "s", cell: (row) => h("code", null, row.hash?.slice(0, 12) ?? "–") },
  ];
  const bad = [
    status.fenced,
    status.writes_stopped,
    ...status.kept_aside.map((name) => `damaged files are kept in ${name}`),
  ].filter(Boolean);
  return part(
    "State hash",
    { note: "Nodes at the same log entry must have the same hash." },
    bad.map((text) => h("p.bad", { key: text }, text)),
    table({
      caption: "State hashes of the nodes",
      columns,
      rows: status.state_hash.nodes,
      key: (row) => row.node_id,
      empty: "No hash has been compared yet.",
    }),
  );
}

function log() {
  return part(
    "Since this page was opened",
    null,
    live.log.length
      ? h(
        "ol.log",
        null,
        live.log.map(
          (one) => h("li", { key: one.number, class: one.bad ? "bad" : "" }, h("time.num", null, clock(one.at)), " ", one.text),
        ),
      )
      : h("p.empty", null, "The leader and the nodes have not changed."),
  );
}
