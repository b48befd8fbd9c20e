// What is wrong now, on any node.

import { alerts } from "../alerts.js";
import { h } from "../dom.js";
import { ago, state } from "../parts.js";
import { href } from "../route.js";

export const title = "Alerts";
export const kinds = [];

const card = (alert) => h(
  "li",
  { key: `${alert.name} ${alert.node_id}` },
  h(
    "header",
    null,
    h("b", null, alert.name.replaceAll("_", " "), alert.node_id && ` on ${alert.node_id}`),
    state(alert.severity, alert.severity === "critical" ? "bad" : "wait"),
    alert.since && h("span.muted", null, "for ", ago(alert.since)),
  ),
  alert.summary && h("p", null, alert.summary),
  alert.name === "budget_questions" && h("a", { href: href("inbox") }, "Open the inbox"),
);

export function draw() {
  const { items, unreachable } = alerts();
  const unknown = Object.entries(unreachable).map(
    ([node, why]) => h("p.bad", { key: node }, h("b", null, node), ` may have alerts that are missing here, because ${why}.`),
  );
  if (!items.length && !unknown.length) return h("p.empty", { key: "none" }, state("No alerts are firing on any node.", "good"));
  return [unknown, h("ol.cards", { key: "alerts" }, items.map(card))];
}
