// Budgets, with their open questions and what is spent and reserved of them, and the quotas of providers.

import { enc, get } from "../api.js";
import { h } from "../dom.js";
import { exactly, number } from "../format.js";
import { pageLinks, prefixSearch } from "../name_list.js";
import { grantBudget, refuseBudget } from "../operator_actions.js";
import { ago, bar, button, part, quantity, state, table } from "../parts.js";
import { href, tenant } from "../route.js";

export const title = "Budgets and quotas";
export const kinds = ["budget", "quota", "task"];

export async function load({ query: { cursor, prefix, quotas_cursor } }, signal) {
  const query = { tenant: tenant(), limit: 200, consistency: "local" };
  const [budgets, quotas] = await Promise.all([
    get("/budgets", { ...query, cursor, prefix }, signal),
    get("/quotas", { ...query, cursor: quotas_cursor }, signal),
  ]);
  return { budgets: budgets.items, next: budgets.next_cursor, quotas };
}

const amount = (row, name) => name in row.of && quantity(row.of[name], row.unit, row.currency, row.unit === "money" ? row.currency : "");
const runs = ({ id }) => h("a.wrapped", { href: href("tasks", { budget: id, tenant: tenant() }), title: "Show its tasks" }, h("b", null, id));
const details = ({ id }) => h("a.wrapped", { href: href(`budgets/${enc(id)}`, { tenant: tenant() }) }, "Spending and limits");
const period = (budget) => h(
  "span.wrapped.note",
  null,
  budget.period ? [`Each ${budget.period} (${budget.timezone}), renews `, ago(budget.renews_at)] : "Does not renew",
);
const used = ({ spent, reserved, limit }) => (limit > 0 ? (spent + reserved) / limit : 1);

export function draw({ budgets, next, quotas }, { query }) {
  const rows = budgets.flatMap((budget) => {
    const each = Object.entries(budget.each ?? {}).map(([unit, limit]) => [unit, { limit }, true]);
    return [...Object.entries(budget.units), ...each].map(([unit, of, isEach], at) => ({ ...budget, unit, of, isEach, first: at === 0 }));
  });
  const tone = ({ of }) => (of.left <= 0 ? "bad" : of.left < of.limit / 10 ? "wait" : "");
  const columns = [
    { name: "Budget", fill: true, cell: (row) => row.first && [runs(row), period(row), details(row)] },
    { name: "Parent", from: "m", cell: (row) => row.first && (row.parent ?? "–") },
    { name: "Unit", cell: (row) => row.unit },
    {
      name: "Used",
      cell: (row) => (row.isEach
        ? h("span.wrapped.note", null, amount(row, "limit"), " for each budget below it")
        : bar(used(row.of), `${Math.round(used(row.of) * 100)} %`, tone(row))),
    },
    { name: "Spent", num: true, from: "s", cell: (row) => amount(row, "spent") },
    { name: "Reserved", num: true, from: "s", cell: (row) => amount(row, "reserved") },
    { name: "Left", num: true, cell: (row) => amount(row, "left") },
    { name: "Limit", num: true, from: "m", cell: (row) => amount(row, "limit") },
  ];
  const most = (value) => (value ? number(value) : "no limit");
  const limits = [
    { name: "Quota", cell: (quota) => h("b", null, quota.id) },
    {
      name: "State",
      cell: (quota) => (
        quota.closed_until ? [state("closed", "wait"), " and opens ", ago(quota.closed_until)] : state("open", "good")
      ),
    },
    { name: "Running", num: true, cell: (quota) => number(quota.running) },
    { name: "Concurrency", num: true, cell: (quota) => most(quota.concurrency) },
    { name: "Requests per minute", num: true, from: "s", cell: (quota) => most(quota.requests_per_minute) },
    { name: "Tokens per minute", num: true, from: "m", cell: (quota) => most(quota.tokens_per_minute) },
  ];
  return [
    questions(budgets.filter((budget) => budget.question)),
    part(
      "Budgets",
      { note: "A task reserves its estimate when it starts, and is charged its actual cost when it finishes." },
      prefixSearch("Search budgets", query.prefix),
      table(
        {
          caption: "Budgets",
          columns,
          rows,
          key: (row) => `${row.id} ${row.unit}${row.isEach ? " each" : ""}`,
          empty: query.prefix ? "No budget's name starts with this text." : `The tenant ${tenant()} has no budgets.`,
        },
      ),
      pageLinks("Pages of budgets", query, next),
    ),
    part(
      "Quotas",
      { note: "A quota limits the use of a provider by all agents together." },
      table({
        caption: "Quotas",
        columns: limits,
        rows: quotas.items,
        key: (quota) => quota.id,
        empty: `The tenant ${tenant()} has no quotas.`,
      }),
      pageLinks("Pages of quotas", query, quotas.next_cursor, "quotas_cursor"),
    ),
  ];
}

function questions(budgets) {
  const card = (budget) => h(
    "li",
    { key: budget.id },
    h(
      "header",
      null,
      runs(budget),
      state("exhausted", "wait"),
      h("span.muted", null, "for ", ago(budget.question.asked_at)),
    ),
    h("p", null, `The first waiting task needs ${exactly(budget.question.missing, budget.question.unit, budget.currency)} more.`),
    h(
      "p.tools",
      null,
      button("Grant…", () => grantBudget(budget)),
      button("Refuse…", () => refuseBudget(budget), { class: "danger" }),
    ),
  );
  return budgets.length > 0 && part(
    "Budget requests",
    { note: "Tasks that exceed the budget wait for your decision." },
    h("ol.cards", null, budgets.map(card)),
  );
}
