// Conflicts: who clashed over what, who won, and why.

import { decideConflict } from "../actions.js";
import { get } from "../api.js";
import { h } from "../dom.js";
import { ago, button, state, taskLink } from "../parts.js";
import { href, tenant } from "../route.js";

export const title = "Conflicts";
export const kinds = ["conflict"];

const KINDS = ["resource", "dependency", "timing", "state"];

export const load = ({ query }, signal) => get(
  "/conflicts",
  { ...query, tenant: tenant(), limit: 50, consistency: "local" },
  signal,
);

export function draw(page, { query }) {
  const link = (name, kind) => h(
    "a.button",
    { href: href("conflicts", { kind }), "aria-current": (query.kind ?? null) === kind ? "true" : null },
    name,
  );
  return [
    h(
      "nav.filter",
      { key: "filter", "aria-label": "Kinds of conflicts" },
      link("all", null),
      KINDS.map((kind) => link(kind, kind)),
    ),
    page.items.length
      ? h("ol.cards", { key: "conflicts" }, page.items.map(one))
      : h("p.empty", { key: "none" }, query.kind ? `There are no ${query.kind} conflicts.` : `The tenant ${tenant()} has no conflicts.`),
    page.next_cursor && h(
      "nav.pages",
      { key: "pages", "aria-label": "Pages of conflicts" },
      h("a", { href: href("conflicts", { ...query, cursor: page.next_cursor }) }, "Older"),
    ),
  ];
}

const party = (one) => (one.task_id ? taskLink(one.task_id) : (one.name ?? "unknown"));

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
      conflict.parties.map((one, at) => h("li", { key: at }, party(one), won(one) && h("b.accent", null, " won"))),
    ),
    h("p", null, conflict.why),
    conflict.open && conflict.parties.filter((one) => one.task_id).length > 1
      && button("Decide…", () => decideConflict(conflict, tenant())),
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
