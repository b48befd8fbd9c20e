// @ts-check
// Shows one budget's spending by task type and model, and changes its limits.

import { act, field } from "../actions.js";
import { enc, get, request } from "../api.js";
import { h } from "../dom.js";
import { exactly, plural, scaleOf } from "../format.js";
import { button, facts, part, quantities, table } from "../parts.js";
import { href, tenant } from "../route.js";

/** @typedef {Record<string, any> & {units: Record<string, {limit: number, spent: number}>}} Budget */
/** @typedef {{task_type: string, model: string | null, spent: Record<string, number>}} Line */
/** @typedef {{total: Record<string, number>, lines: Line[], other: Record<string, number>}} Period */

export const title = "Budget";
export const kinds = ["budget", "task"];

/**
 * @param {import("../route.js").Place} place
 * @param {AbortSignal} signal
 */
export const load = ({ id }, signal) =>
  get(`/budgets/${enc(String(id))}`, { tenant: tenant(), include: "split", consistency: "local" }, signal);

/** @param {Budget} budget */
function changeLimits(budget) {
  const units = Object.entries(budget.units);
  const fields = units.map(([unit, { limit }], position) => {
    const scale = scaleOf(unit);
    const input = { name: `limit${position}`, type: "number", value: limit / scale, min: 0, step: 1 / scale, required: true };
    return field(unit === "money" ? `money (${budget.currency})` : unit, h("input", input));
  });
  /** @param {Record<string, string>} given */
  function save(given) {
    const limits = units.map(([unit], position) => [unit, Math.round(Number(given[`limit${position}`]) * scaleOf(unit))]);
    const { when_exhausted, period, timezone, each, split } = budget;
    const parent = budget.parent ?? undefined;
    const body = { limits: Object.fromEntries(limits), parent, when_exhausted, period, timezone, each, split };
    const headers = budget.version > 0 ? { "If-Match": `"${budget.revision}"` } : {};
    return request("PUT", `/budgets/${enc(budget.id)}`, { query: { tenant: budget.tenant }, body, headers });
  }
  const text = ["The new limits also apply in later periods. The amounts that were spent still count."];
  if (budget.automatic) text.push(`This budget then no longer follows the limits that ${budget.parent} sets for each customer.`);
  return act(
    { title: `Change the limits of ${budget.id}?`, text, fields, act: "Change" },
    save,
    () => "The limits were changed.",
  );
}

/**
 * @param {string} caption
 * @param {Period} period
 * @param {string} currency
 */
function drawPeriod(caption, { total, lines, other }, currency) {
  if (Object.keys(total).length === 0) return null;
  const rows = [...lines];
  if (Object.values(other).some(Boolean)) rows.push({ task_type: "(not split)", model: null, spent: other });
  /** @type {import("../parts.js").Column<Line>[]} */
  const columns = [
    { name: "Task type", cell: (line) => h("bdi.wrapped", null, line.task_type) },
    { name: "Model", fill: true, cell: (line) => h("bdi.wrapped", null, line.model ?? "–") },
    { name: "Spent", num: true, cell: (line) => quantities(line.spent, currency) },
  ];
  const key = (/** @type {Line} */ line) => String(rows.indexOf(line));
  const note = ["Total: ", quantities(total, currency)];
  return part(caption, { note }, table({ caption, columns, rows, key, empty: "Nothing was spent." }));
}

/** @param {Budget} budget */
export function draw(budget) {
  const { id, spending, customers, currency } = budget;
  const limits = Object.entries(budget.units).map(([unit, { limit }]) => exactly(limit, unit, currency));
  return [
    h(
      "div.headline",
      { key: "state" },
      h("code.muted", null, id),
      h(
        "span.tools",
        null,
        h("a.button", { href: href("tasks", { budget: id, tenant: tenant() }) }, "Tasks"),
        customers && h("a.button", { href: href("budgets", { prefix: `${id}/`, tenant: tenant() }) }, "Customers"),
        limits.length > 0 && button("Change limits…", () => changeLimits(budget)),
      ),
    ),
    facts([
      ["Limits", limits.join(", ") || null],
      ["For each customer", quantities(budget.each, currency)],
      ["Period", budget.period],
      customers && ["Customers", `${customers.complete ? "" : "Only the first "}${plural(customers.count, "budget")}`],
    ]),
    drawPeriod("This period", spending.current, currency),
    drawPeriod("Previous period", spending.previous, currency),
    customers && drawPeriod("Customers, this period", customers.current, currency),
    customers && drawPeriod("Customers, previous period", customers.previous, currency),
  ];
}
