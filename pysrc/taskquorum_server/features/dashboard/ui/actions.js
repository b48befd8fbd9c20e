// What an operator can do from the page. Each action first says in a dialog what will happen.

import { enc, hasToken, keepToken, send } from "./api.js";
import { h, show } from "./dom.js";
import { exactly, plural, scaleOf } from "./format.js";
import { live } from "./live.js";
import { button } from "./parts.js";

const dialog = document.querySelector("dialog");
const said = document.querySelector("#said");

/** Tells the reader, also one who only hears the page, what came of an action. */
export function say(text, bad = false) {
  show(
    said,
    h("p", { class: bad ? "bad" : "good" }, text, button("Close", () => show(said), { "aria-label": "Close this message" })),
  );
}

/**
 * Opens the dialog and resolves to the values of its fields, or to null when it was closed.
 * `given` is {title, text: what will happen, a paragraph each, fields: [label elements], act: text of the button, danger}.
 */
export function ask({ title, text, fields = [], act, danger = false }) {
  return new Promise((resolve) => {
    const form = h(
      "form",
      { onsubmit: (event) => (event.preventDefault(), close(Object.fromEntries(new FormData(event.target)))) },
      h("h2", { id: "asked" }, title),
      text.map((one) => h("p", null, one)),
      fields,
      h(
        "menu",
        null,
        button("Keep as it is", () => close(null)),
        h("button", { type: "submit", class: danger ? "danger" : "main" }, act),
      ),
    );
    function close(value) {
      dialog.onclose = null;
      dialog.close();
      dialog.replaceChildren();
      resolve(value);
    }
    dialog.onclose = () => close(null);
    dialog.replaceChildren(form);
    dialog.showModal();
    form.querySelector("input, select, menu button")?.focus();
  });
}

export const field = (name, input, hint) => h("label.field", null, h("span", null, name), input, hint && h("small", null, hint));

export const choice = (name, options, given) =>
  h("select", { name }, options.map(([value, text]) => h("option", { value, selected: value === given }, text)));

/** Asks, calls, and tells what came of it; `done` turns the answer into a sentence. */
async function act(question, call, done) {
  const given = await ask(question);
  if (given === null) return;
  try {
    say(done(await call(given)));
    document.dispatchEvent(new Event("reload"));
  } catch (error) {
    say(`${question.title.replace("?", "")}: ${error.message}`, true);
  }
}

// ---- tasks ---------------------------------------------------------------------------------------

export const cancelTask = (task) =>
  act(
    {
      title: `Cancel ${task.task_type}?`,
      text: [
        task.join
          ? `The graph and its ${plural(task.join.children, "task")} end as cancelled.`
          : "The task ends as cancelled, and what depends on it by its own rule.",
        task.assigned_agent_id
          ? `${task.assigned_agent_id} is asked to stop. What it did so far is lost, save for its checkpoint.`
          : "No agent has it now.",
      ],
      fields: [
        field(
          "How",
          choice(
            "mode",
            [["cooperative", "Ask the agent, and wait up to 30 s"], ["kill", "At once, without waiting for the agent"]],
          ),
        ),
      ],
      act: "Cancel the task",
      danger: true,
    },
    ({ mode }) => send("POST", `/tasks/${task.id}/cancel`, { mode }),
    (answer) => `The task is ${answer.status}.`,
  );

export const rescheduleTask = (task) =>
  act(
    {
      title: `Put ${task.task_type} back into the queue?`,
      text: [
        task.assigned_agent_id
          ? `Its attempt at ${task.assigned_agent_id} is taken back. Another begins at its last checkpoint, if it has one.`
          : "It takes its turn again.",
      ],
      fields: task.assigned_agent_id
        ? [field("Next time", choice("where", [["any", "Any agent"], ["other", `Not ${task.assigned_agent_id}`]]))]
        : [],
      act: "Put it back",
    },
    ({ where }) => send(
      "POST",
      `/tasks/${task.id}/reschedule`,
      where === "other" ? { exclude_agents: [task.assigned_agent_id] } : {},
    ),
    (answer) => `The task is ${answer.status} again.`,
  );

export const retryTask = (task) =>
  act(
    {
      title: `Try ${task.task_type} again?`,
      text: [`It is ${task.status} after ${plural(task.attempts, "attempt")}. It becomes ready, with all its attempts to come.`],
      act: "Try again",
    },
    () => send("POST", `/tasks/${task.id}/retry`, {}),
    (answer) => `The task is ${answer.status}.`,
  );

// ---- conflicts -----------------------------------------------------------------------------------

export const decideConflict = (conflict, tenant) => {
  const tasks = conflict.parties.filter((party) => party.task_id);
  return act(
    {
      title: `Decide over ${conflict.subject || "this conflict"}?`,
      text: ["The task that you choose goes on. The record of the conflict will say that an operator decided it."],
      fields: [
        field("Goes on", choice("winner", tasks.map((party) => [party.task_id, party.name ?? party.task_id]))),
        field(
          "The others",
          choice(
            "loser",
            [["wait", "Wait for it"], ["cancel", "Are cancelled"], ["rollback", "Begin again at their last checkpoint"]],
          ),
        ),
      ],
      act: "Decide",
      danger: true,
    },
    (given) => send("POST", `/conflicts/${enc(conflict.id)}/resolve?tenant=${enc(tenant)}`, given),
    (answer) => `Decided: ${answer.why}`,
  );
};

// ---- budgets -------------------------------------------------------------------------------------

/** With the question's id, so that a page that is behind cannot answer a later question. */
const answerBudget = ({ id, tenant, question }, raiseBy) =>
  send("POST", `/budgets/${enc(id)}/answer?tenant=${enc(tenant)}`, { raise_by: raiseBy, question: question.id });

export function grantBudget(budget) {
  const { unit, missing } = budget.question;
  const scale = scaleOf(unit);
  const input = { name: "amount", type: "number", value: missing / scale, required: true };
  const bounds = { min: 1 / scale, step: 1 / scale, max: Math.floor(Number.MAX_SAFE_INTEGER / scale) };
  return act(
    {
      title: `Grant ${budget.id} more?`,
      text: [
        `Its limit is ${exactly(budget.units[unit].limit, unit)}. The first task that waits lacks ${exactly(missing, unit)}.`,
        "The tasks that wait get it by priority, then age. If it is too little for all, the budget asks again.",
      ],
      fields: [field(`Add ${unit}`, h("input", { ...input, ...bounds }))],
      act: "Grant",
    },
    ({ amount }) => answerBudget(budget, { [unit]: Math.round(Number(amount) * scale) }),
    ({ units, question }) => `The limit of ${budget.id} is ${exactly(units[unit].limit, unit)}.${question ? " It asks again." : ""}`,
  );
}

export const refuseBudget = (budget) =>
  act(
    {
      title: `Refuse ${budget.id} more?`,
      text: ["The tasks that wait fail with budget_exhausted. So do later ones that do not fit, until its limits are set."],
      act: "Refuse",
      danger: true,
    },
    () => answerBudget(budget, {}),
    () => `${budget.id} gets no more.`,
  );

// ---- agents and nodes ----------------------------------------------------------------------------

export const drainAgent = (agent) =>
  act(
    {
      title: `Drain ${agent.agent_id}?`,
      text: [
        `It gets no new work. The ${plural(agent.held.length, "task")} that it holds go on to their end.`,
        "You can take it back into service at any time.",
      ],
      act: "Drain the agent",
    },
    () => send("POST", `/agents/${enc(agent.agent_id)}/drain`, {}),
    () => `${agent.agent_id} gets no new work.`,
  );

export const resumeAgent = (agent) =>
  act(
    {
      title: `Take ${agent.agent_id} back into service?`,
      text: ["It gets new work again from now on."],
      act: "Back into service",
    },
    () => send("DELETE", `/agents/${enc(agent.agent_id)}/drain`),
    () => `${agent.agent_id} gets work again.`,
  );

export const drainNode = (node) =>
  act(
    {
      title: `Drain ${node.node_id}?`,
      text: [
        `Its ${plural(node.agents, "agent")} get no new work. What they hold ends, or moves to others by the deadline.`,
        node.node_id === live.status.leader
          ? "It leads now: leadership goes to another node, which takes writes within a second."
          : "It does not lead, so leadership stays where it is.",
        "The drain survives restarts, until you end it.",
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
    (answer) => `${node.node_id} is ${answer.state}${answer.remaining ? `: ${plural(answer.remaining, "task")} left` : ""}.`,
  );

export const resumeNode = (node) =>
  act(
    { title: `End the drain of ${node.node_id}?`, text: ["Its agents get new work again from now on."], act: "End the drain" },
    () => send("DELETE", `/cluster/nodes/${enc(node.node_id)}/drain`),
    () => `${node.node_id} takes part again.`,
  );

export function transferLeader() {
  const { leader, nodes } = live.status;
  const others = nodes.filter((node) => node.node_id !== leader && node.status === "healthy" && node.node_role === "follower");
  return act(
    {
      title: "Hand leadership over?",
      text: [
        `${leader ?? "No node"} leads now. Writes wait for a moment while another takes over; nothing is lost.`,
      ],
      fields: [
        field("To", choice("to", [["", "The node that is furthest"], ...others.map((node) => [node.node_id, node.node_id])])),
      ],
      act: "Hand over",
    },
    ({ to }) => send("POST", "/cluster/transfer-leader", to ? { to } : {}),
    () => "Leadership was handed over.",
  );
}

// ---- access --------------------------------------------------------------------------------------

/** Asks for a token; resolves to it, or to null. */
export async function askForToken(refused) {
  const given = await ask({
    title: "This node wants a token",
    text: [
      refused
        ? "The one that you gave was refused."
        : "Calls need a token with the scope read, and buttons one with the scope operate.",
      "It stays in this tab, and is forgotten with it.",
    ],
    fields: [field("Token", h("input", { name: "token", type: "password", autocomplete: "off", required: true }))],
    act: "Use it",
  });
  return given?.token.trim() || null;
}

/** The button in the header: another token, or none. */
export async function changeToken() {
  if (hasToken()) keepToken(null);
  const token = await askForToken(false);
  if (token) keepToken(token);
  document.dispatchEvent(new Event("reload"));
}
