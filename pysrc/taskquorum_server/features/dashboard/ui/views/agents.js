// Agents: what they declared and what was learned of them, their load, and what they hold.

import { devicesOf, Speeds, taskTypesOf } from "../agent_figures.js";
import { get } from "../api.js";
import { h } from "../dom.js";
import { duration, level, number, percent } from "../format.js";
import { drainAgent, resumeAgent } from "../operator_actions.js";
import { agentLink, ago, bar, button, facts, marks, namedTask, part, state, table, taskState } from "../parts.js";
import { boundTenant, href } from "../route.js";

export const title = (data) => data?.agent?.agent_id ?? "Agents";
export const kinds = ["agent", "task"];
export const everyMs = 5_000; // Pauses end, and the drains of nodes change, without an event of these kinds.

const PAGE = 200;

let speeds = new Speeds();

export function leave() {
  speeds.stop();
  speeds = new Speeds();
}

/** One agent is asked of the leader, which alone knows what was learned. */
export async function load({ id, query }, signal) {
  if (id !== null) return { agent: await get(`/agents/${encodeURIComponent(id)}`, {}, signal) };
  return { page: await get("/agents", { limit: PAGE, consistency: "local", cursor: query.cursor }, signal) };
}

export const draw = (data) => (data.agent ? one(data.agent) : list(data.page));

const tool = (agent) =>
  agent.status === "draining" || agent.stays_drained
    ? button("End drain…", () => resumeAgent(agent), { "aria-label": `End the drain of ${agent.agent_id}` })
    : ["up", "suspect", "cordoned"].includes(agent.status) && button("Drain…", () => drainAgent(agent), { "aria-label": `Drain ${agent.agent_id}` });

function slots(agent, words = "") {
  const [used, all] = [agent.used.slots ?? 0, agent.resources.slots ?? 1];
  return bar(used / all, `${number(used)} of ${number(all)}${words}`);
}

/** An agent's status, with the reasons why it gets no work that the status does not tell. */
function standing(agent, learned) {
  const paused = learned?.paused_task_types ?? [];
  const reasons = [
    agent.cordoned_ms && `Gets no work for ${duration(agent.cordoned_ms)}, because it keeps losing its lease`,
    agent.node_is_draining && `Gets no work, because ${agent.node_id} is being drained`,
    agent.stays_drained && agent.status !== "draining" && "Stays drained when it returns",
    paused.length > 0 && `Paused for ${paused.join(", ")}, which it keeps failing`,
  ];
  return [state(agent.status), reasons.map((reason) => reason && h("div.wrapped.note", null, reason))];
}

function list(page) {
  speeds.want(page.items);
  const columns = [
    { name: "Agent", cell: (agent) => h("div.wrapped", null, agentLink(agent.agent_id)) },
    { name: "Status", cell: (agent) => standing(agent, speeds.learned(agent)) },
    { name: "Slots", cell: (agent) => slots(agent) },
    { name: "Task types", from: "s", cell: taskTypesOf },
    { name: "Capabilities", from: "m", cell: (agent) => h("div.wrapped", null, marks(agent.capabilities, level)) },
    { name: "Median time", from: "m", cell: (agent) => speeds.draw(agent) },
    { name: "Devices", from: "m", cell: (agent) => devicesOf(agent) ?? "–" },
    { name: "Completed", num: true, from: "xl", cell: (agent) => number(agent.completed) },
    { name: "Success", num: true, from: "s", cell: (agent) => percent(agent.success) },
    { name: "Node", from: "xl", cell: (agent) => agent.node_id ?? "–" },
    { name: "Leases lost", num: true, from: "xl", cell: (agent) => number(agent.leases_lost) },
    { name: "Changed", num: true, from: "xl", cell: (agent) => ago(agent.changed_at) },
    { name: h("span.unseen", null, "Actions"), cell: tool },
  ];
  return [
    table({
      caption: "Agents",
      columns,
      rows: page.items,
      key: (agent) => agent.agent_id,
      empty: boundTenant()
        ? "This tenant has no agents of its own. Agents that serve all tenants are not listed."
        : "No agent has registered. Start one with `taskquorum agent`.",
    }),
    page.next_cursor && h(
      "nav.pages",
      { key: "pages", "aria-label": "Pages of agents" },
      h("a", { href: href("agents", { cursor: page.next_cursor }) }, "Next"),
    ),
  ];
}

// ---- one agent -----------------------------------------------------------------------------------

function one(agent) {
  const { learned } = agent;
  return [
    h("p.crumbs", { key: "crumbs" }, h("a", { href: "#/agents" }, "Agents"), " / ", agent.agent_id),
    h(
      "div.headline",
      { key: "state" },
      standing(agent, learned),
      slots(agent, " slots in use"),
      h("span.tools", null, tool(agent)),
    ),
    facts([
      ["Node", agent.node_id],
      ["Epoch", number(agent.agent_epoch)],
      ["Task types", agent.task_types.join(", ") || "any"],
      ["Resources", marks(agent.resources, number)],
      ["Devices", devicesOf(agent)],
      ["Labels", Object.keys(agent.labels).length ? marks(agent.labels) : null],
      ["Completed", number(agent.completed)],
      ["Failed", number(agent.failed)],
      ["Success", percent(agent.success)],
      ["Leases lost", number(agent.leases_lost)],
      ["Bids kept", percent(agent.bid_trust)],
      ["Registered", ago(agent.registered_at)],
      ["Version", agent.version],
    ]),
    learned && Object.keys(learned.load).length > 0 && part(
      "Load",
      null,
      h(
        "div.bars",
        null,
        Object.entries(learned.load).map(
          ([name, share]) => h("p", { key: name }, h("span", null, name), bar(share, percent(share))),
        ),
      ),
    ),
    capabilities(agent),
    leases(agent),
    learned && classes(learned.classes),
  ];
}

function capabilities(agent) {
  const { learned } = agent;
  const names = [...new Set([...Object.keys(agent.capabilities), ...Object.keys(learned?.capabilities ?? {})])].sort();
  const columns = [
    { name: "Capability", cell: (name) => name },
    { name: "Declared", num: true, cell: (name) => level(agent.capabilities[name]) },
    { name: "Learned", num: true, cell: (name) => level(learned?.capabilities[name]) },
  ];
  const note = learned
    ? `Learned from ${number(learned.outcomes)} outcomes. The scheduler uses the learned levels.`
    : "Learned levels are not available because the leader did not respond.";
  return part(
    "Capabilities",
    { note },
    table({ caption: "Capabilities", columns, rows: names, key: String, empty: "The agent declared no capabilities." }),
  );
}

function leases(agent) {
  const rows = [...agent.held, ...agent.fetched_ahead.map((task) => ({ ...task, status: "prefetched" }))];
  const columns = [
    { name: "Task", cell: namedTask },
    { name: "Status", cell: (task) => taskState(task) },
    { name: "Epoch", num: true, cell: (task) => number(task.epoch) },
  ];
  return part(
    "Leases",
    null,
    table({ caption: "Leases", columns, rows, key: (task) => task.task_id, empty: "The agent is not running any tasks." }),
  );
}

function classes(rows) {
  const columns = [
    { name: "Task type", cell: (row) => row.task_type },
    { name: "Needs", from: "s", cell: (row) => marks(row.capabilities, level) },
    { name: "Outcomes", num: true, cell: (row) => number(row.outcomes) },
    { name: "Median", num: true, cell: (row) => duration(row.p50_ms) },
    { name: "90th percentile", num: true, cell: (row) => duration(row.p90_ms) },
    { name: "Estimated chance of success", num: true, cell: (row) => level(row.success) },
  ];
  return part(
    "By task type",
    { note: "The scheduler's estimate starts at 0.50, and approaches the share of successes as outcomes are recorded." },
    table({
      caption: "By task type",
      columns,
      rows,
      key: (row) => `${row.task_type} ${JSON.stringify(row.capabilities)}`,
      empty: "No outcomes have been recorded yet.",
    }),
  );
}
