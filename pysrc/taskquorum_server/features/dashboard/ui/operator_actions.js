// What an operator can do with budgets, agents and nodes.

import { act, choice, field } from "./actions.js";
import { enc, send } from "./api.js";
import { h } from "./dom.js";
import { exactly, plural, scaleOf } from "./format.js";
import { live } from "./live.js";

// ---- budgets -------------------------------------------------------------------------------------

/** With the question's id, so that a page that is behind cannot answer a later question. */
const answerBudget = ({ id, tenant, question }, raiseBy) =>
  send("POST", `/budgets/${enc(id)}/answer?tenant=${enc(tenant)}`, { raise_by: raiseBy, question: question.id });

export function grantBudget(budget) {
  const { unit, missing } = budget.question;
  const scale = scaleOf(unit);
  const shown = (amount) => exactly(amount, unit, budget.currency);
  const input = { name: "amount", type: "number", value: missing / scale, required: true };
  const bounds = { min: 1 / scale, step: 1 / scale, max: Math.floor(Number.MAX_SAFE_INTEGER / scale) };
  return act(
    {
      title: `Raise the limit of ${budget.id}?`,
      text: [
        `Its limit is ${shown(budget.units[unit].limit)}. The first waiting task needs ${shown(missing)} more.`,
        "Waiting tasks start in order of priority and age. If the amount is not enough for all of them, a new request opens.",
      ],
      fields: [field(`Add ${unit === "money" ? `money (${budget.currency})` : unit}`, h("input", { ...input, ...bounds }))],
      act: "Grant",
    },
    ({ amount }) => answerBudget(budget, { [unit]: Math.round(Number(amount) * scale) }),
    ({ units, question }) => `The limit of ${budget.id} is ${shown(units[unit].limit)}.${question ? " A new request is open." : ""}`,
  );
}

export const refuseBudget = (budget) =>
  act(
    {
      title: `Refuse the request of ${budget.id}?`,
      text: ["The waiting tasks fail with budget_exhausted. Later tasks that exceed the budget also fail until you change its limits."],
      act: "Refuse",
      danger: true,
    },
    () => answerBudget(budget, {}),
    () => `The request of ${budget.id} was refused.`,
  );

// ---- agents and nodes ----------------------------------------------------------------------------

export const drainAgent = (agent) =>
  act(
    {
      title: `Drain ${agent.agent_id}?`,
      text: [
        `The agent receives no new tasks and finishes the ${plural(agent.held.length, "task")} that it is running.`,
        "The drain lasts until you end it, even if the agent restarts with the same id.",
      ],
      act: "Drain the agent",
    },
    () => send("POST", `/agents/${enc(agent.agent_id)}/drain`, { lasting: true }),
    () => `${agent.agent_id} receives no new tasks.`,
  );

export const resumeAgent = (agent) =>
  act(
    {
      title: `End the drain of ${agent.agent_id}?`,
      text: ["The agent will receive new tasks again."],
      act: "End the drain",
    },
    () => send("DELETE", `/agents/${enc(agent.agent_id)}/drain`),
    () => `${agent.agent_id} receives tasks again.`,
  );

export const drainNode = (node) =>
  act(
    {
      title: `Drain ${node.node_id}?`,
      text: [
        `No new tasks go to the node's ${plural(node.agents, "agent")}. Tasks that are still running at the deadline move to other agents.`,
        node.node_id === live.status.leader
          ? "This node is the leader. Leadership moves to another node, which accepts writes within a second."
          : "This node is not the leader, so the leader does not change.",
        "The drain lasts until you end it, even if the node restarts.",
      ],
      fields: [
        field(
          "Deadline",
          choice(
            "deadline_ms",
            [["60000", "1 minute"], ["600000", "10 minutes"], ["3600000", "1 hour"], ["86400000", "1 day"]],
            "3600000",
          ),
        ),
      ],
      act: "Drain the node",
      danger: true,
    },
    ({ deadline_ms }) => send("POST", `/cluster/nodes/${enc(node.node_id)}/drain`, { deadline_ms: Number(deadline_ms) }),
    (answer) =>
      `${node.node_id} is ${answer.state}${answer.remaining ? `: ${plural(answer.remaining, "task")} left` : ""}.` +
      (answer.stranded_task_types?.length ? ` No agent is left for tasks of these types: ${answer.stranded_task_types.join(", ")}.` : ""),
  );

export const resumeNode = (node) =>
  act(
    { title: `End the drain of ${node.node_id}?`, text: ["Its agents will receive new tasks again."], act: "End the drain" },
    () => send("DELETE", `/cluster/nodes/${enc(node.node_id)}/drain`),
    () => `${node.node_id} is back in service.`,
  );

export function transferLeader() {
  const { leader, nodes } = live.status;
  const others = nodes.filter((node) => node.node_id !== leader && node.status === "healthy" && node.node_role === "follower");
  return act(
    {
      title: "Transfer leadership?",
      text: [
        `${leader ?? "No node"} is the leader. Writes wait briefly while another node takes over, and no data is lost.`,
      ],
      fields: [
        field("To", choice("to", [["", "The most up-to-date node"], ...others.map((node) => [node.node_id, node.node_id])])),
      ],
      act: "Transfer",
    },
    ({ to }) => send("POST", "/cluster/transfer-leader", to ? { to } : {}),
    () => "Leadership was transferred.",
  );
}
