// Conflicts: who clashed over what, who won, and why.

import { ask, choice, field, say } from "../actions.js";
import { enc, get, request } from "../api.js";
import { h } from "../dom.js";
import { short } from "../format.js";
import { ago, button, namedTask, state, taskLink } from "../parts.js";
import { drawAffected, livePreview } from "../preview.js";
import { href, reload, tenant } from "../route.js";

export const title = "Conflicts";
export const kinds = ["conflict", "task"];

const KINDS = ["resource", "dependency", "timing", "state"];

export const load = ({ query }, signal) => get(
  "/conflicts",
  { ...query, tenant: tenant(), limit: 50, consistency: "local" },
  signal,
);

export function draw(page, { query }) {
  const link = (name, kind) => h(
    "a.button",
    { href: href("conflicts", { kind, open: query.open }), "aria-current": (query.kind ?? null) === kind ? "true" : null },
    name,
  );
  return [
    h(
      "nav.filter",
      { key: "filter", "aria-label": "Kinds of conflicts" },
      link("all", null),
      KINDS.map((kind) => link(kind, kind)),
      h("a.button", { href: href("conflicts", { kind: query.kind, open: !query.open }), "aria-current": query.open && "true" }, "only open"),
    ),
    page.items.length
      ? h("ol.cards", { key: "conflicts" }, page.items.map(one))
      : h("p.empty", { key: "none" }, query.kind || query.open ? `There are no ${[query.open && "open", query.kind].filter(Boolean).join(" ")} conflicts.` : `The tenant ${tenant()} has no conflicts.`),
    page.next_cursor && h(
      "nav.pages",
      { key: "pages", "aria-label": "Pages of conflicts" },
      h("a", { href: href("conflicts", { ...query, cursor: page.next_cursor }) }, "Older"),
    ),
  ];
}

function party(one) {
  if (one.task_type) return namedTask(one);
  return one.task_id ? taskLink(one.task_id) : (one.name ?? "unknown");
}

/** The first party of an open conflict waits. The other may only be ahead of it in the queue, so the holder is shown instead. */
const standing = ({ parties: [waiter], holder, subject }) => [
  h("li", { key: "waiter" }, party(waiter), h("b", null, " waits")),
  holder && h("li", { key: "holder" }, namedTask(holder), h("b.accent", null, " holds it")),
  h("li", { key: "all" }, h("a", { href: href("locks", { prefix: subject }) }, "All holders and waiters")),
];

/** The decision is about the waiting task: it goes first, keeps waiting, or is cancelled. */
async function decide({ id, subject, parties: [waiter, other] }) {
  const name = `${waiter.task_name ?? waiter.task_type} ${short(waiter.task_id)}`;
  const decisions = [
    ["Keep waiting", other, "wait"],
    ["Cancel it", other, "cancel"],
    ["Go first, others wait", waiter, "wait"],
    ["Go first, others pause", waiter, "rollback"],
    ["Go first, cancel others", waiter, "cancel"],
  ];
  const select = choice("decision", decisions.map(([text], at) => [String(at), text]));
  const chosen = () => ({ winner: decisions[select.value][1].task_id, loser: decisions[select.value][2] });
  const [path, query] = [`/conflicts/${enc(id)}`, { tenant: tenant() }];
  const load = () => get(`${path}/preview`, { ...query, ...chosen() });
  const first = await load().catch((error) => say(`The conflict cannot be decided: ${error.message}`, true));
  if (!first) return;
  const plan = livePreview(first, load, (preview) => drawAffected(preview, "No task is cancelled or interrupted."));
  select.onchange = plan.refresh;
  let unconfirmed = null; // The decision whose response was lost.
  async function send(preview) {
    if (unconfirmed === select.value) {
      const now = await get(path, query);
      if (!now.open && now.why.includes("operator") && now.winner === chosen().winner) return now;
    }
    return request("POST", `${path}/resolve`, { query, body: { ...chosen(), preview } }).catch((error) => {
      if (error.isUncertain) unconfirmed = select.value;
      throw error;
    });
  }
  const done = await ask({
    title: `Decide the conflict over ${subject || "these resources"}?`,
    text: ["The conflict is recorded as decided by an operator."],
    fields: [field(`Decision for ${name}`, select), plan.element],
    act: "Decide",
    danger: true,
    wide: true,
    submit: () => plan.confirm(send),
  });
  if (done === null) return;
  say(`Decided for ${name}: ${decisions[select.value][0]}.`);
  reload();
}

function one(conflict) {
  const { policy } = conflict;
  const rule = policy === null
    ? "none"
    : typeof policy === "string" ? policy : Object.entries(policy).map((pair) => pair.join(" ")).join(", ");
  const won = (one) => conflict.winner !== null && conflict.winner === (one.task_id ?? one.name);
  return h(
    "li",
    { key: conflict.id },
    h(
      "header",
      null,
      h("b", null, conflict.subject || conflict.kind),
      h("span.muted", null, conflict.kind),
      state(conflict.open ? "open" : "settled"),
      ago(conflict.at),
    ),
    h(
      "ul.parties",
      null,
      conflict.open
        ? standing(conflict)
        : conflict.parties.map((one, at) => h("li", { key: at }, party(one), won(one) && h("b.accent", null, " won"))),
    ),
    h("p", null, conflict.why),
    conflict.open && conflict.parties.filter((one) => one.task_id).length > 1
      && h("p.tools", null, button("Decide…", () => decide(conflict))),
    h(
      "details",
      null,
      h("summary", null, "Details"),
      h(
        "dl.facts",
        null,
        [
          ["Expected", conflict.expected],
          ["Found", conflict.found],
          ["Policy", rule],
          ["Undone", conflict.undone.join("; ") || "nothing"],
        ].map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value || "–"))),
      ),
    ),
  );
}
