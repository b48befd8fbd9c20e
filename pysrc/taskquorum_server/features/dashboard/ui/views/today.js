// @ts-check
// Shows today's outcomes and cost in one line above the list of tasks, with the details by task type and model on request.

import { get } from "../api.js";
import { h } from "../dom.js";
import { duration, number, percent, plural } from "../format.js";
import { quantities, quantity, table } from "../parts.js";
import { href, tenant } from "../route.js";

/** @typedef {Record<string, number>} Cost */
/**
 * @typedef {{completed: number, failed: number, cancelled: number, retries: number, mean_duration_ms: number | null,
 *   mean_wait_ms: number | null, cost: Cost}} Totals
 */
/** @typedef {Totals & {task_type: string}} TypeTotals */
/** @typedef {{model: string, calls: number, failed: number, retries: number, mean_duration_ms: number | null, cost: Cost}} Model */
/** @typedef {{complete: boolean, currency: string, total: Totals, task_types: TypeTotals[], models: Model[]}} Usage */

/** @type {(signal?: AbortSignal) => Promise<Usage>} */
export const load = (signal) => get("/usage", { tenant: tenant(), consistency: "local" }, signal);

/** @type {(name: string, shown: unknown, note: unknown) => Element} */
const figure = (name, shown, note) => h("div.figure", null, h("dt", null, name), h("dd", null, shown), h("dd.muted", null, note));

/** @param {Usage} usage */
export function draw(usage) {
  const { total, currency } = usage;
  if (!usage.task_types.length) return [];
  const ended = total.completed + total.failed;
  const cost = quantities(total.cost, currency);
  const { money, ...otherCosts } = total.cost;
  const figures = h(
    "dl.figures",
    null,
    figure("Completed today (UTC)", number(total.completed), `${number(total.cancelled)} cancelled`),
    figure(
      "Failed today",
      number(total.failed),
      `${percent(ended ? total.failed / ended : null)}, ${plural(total.retries, "retry", "retries")}`,
    ),
    figure("Mean duration", duration(total.mean_duration_ms), `${duration(total.mean_wait_ms)} wait for an agent`),
    figure("Cost today", quantity(money, "money", currency), quantities(otherCosts, currency)),
  );
  return h(
    "details",
    { key: "today", "aria-label": "Today's totals" },
    h(
      "summary",
      null,
      `${usage.complete ? "Today" : "Today, at least"}: ${number(total.completed)} completed, `,
      h("span", { class: total.failed ? "bad" : null }, `${number(total.failed)} failed`),
      cost && [", ", cost],
    ),
    h(
      "div.part",
      null,
      figures,
      !usage.complete && h("p.note", null, "This node did not see the whole day, so the real totals may be higher."),
      tables(usage),
    ),
  );
}

/** @param {Usage} usage */
function tables({ task_types, models, currency }) {
  /** @type {import("../parts.js").Column<TypeTotals | Model>[]} */
  const shared = [
    { name: "Failed", num: true, cell: (row) => number(row.failed) },
    { name: "Retries", num: true, from: "s", cell: (row) => number(row.retries) },
    { name: "Mean duration", num: true, from: "m", cell: (row) => duration(row.mean_duration_ms) },
    { name: "Tokens", num: true, from: "s", cell: (row) => quantity(row.cost.tokens, "tokens", "", "") },
    { name: "Cost", num: true, cell: (row) => quantity(row.cost.money, "money", currency) },
  ];
  /** @param {TypeTotals} row */
  const typeName = ({ task_type }) =>
    task_type === "(other)" ? task_type : h("a.wrapped", { href: href("tasks", { task_type, scope: "all" }) }, task_type);
  return [
    table({
      caption: "Today by task type",
      columns: [
        { name: "Task type", fill: true, cell: typeName },
        { name: "Completed", num: true, cell: (/** @type {TypeTotals} */ row) => number(row.completed) },
        ...shared,
      ],
      rows: task_types,
      key: (/** @type {TypeTotals} */ row) => row.task_type,
      empty: "",
    }),
    table({
      caption: "Today by model",
      columns: [
        { name: "Model", fill: true, cell: (/** @type {Model} */ row) => h("bdi.wrapped", null, row.model) },
        { name: "Calls", num: true, cell: (/** @type {Model} */ row) => number(row.calls) },
        ...shared,
      ],
      rows: models,
      key: (/** @type {Model} */ row) => row.model,
      empty: "No model has been called today.",
    }),
  ];
}
