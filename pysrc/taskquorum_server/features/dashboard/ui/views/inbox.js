// @ts-check
// Lists the open questions with their forms, and the requests of exhausted budgets.

import { find, get } from "../api.js";
import { h } from "../dom.js";
import { exactly } from "../format.js";
import { answerer, hasDraft, questionForm, questionKey, stepOfQuestion } from "../forms_question.js";
import { grantBudget, refuseBudget } from "../operator_actions.js";
import { ago, button, part, taskLink } from "../parts.js";
import { href, redraw, tenant } from "../route.js";

/**
 * `closed` is set for a question that was closed while the user was answering it, and says what happened.
 * @typedef {{task_id: string, task_type: string, task_name: string | null, epoch: number,
 *   question: import("../forms_question.js").Question, closed?: string}} Item
 */
/** @typedef {{id: string, tenant: string, currency?: string, question: {unit: string, missing: number, asked_at: string}}} Budget */
/** @typedef {{questions: Item[], budget_requests: Budget[], next_cursor: string | null}} Inbox */
/** @typedef {import("../route.js").Place} Place */

const PAGE = 25;

export const title = "Inbox";
export const styles = ["inbox.css"];
export const kinds = ["task", "budget"];

/** @type {{page: string, items: Item[]}} */
let shown = { page: "", items: [] };

export function leave() {
  shown = { page: "", items: [] };
}

/** @param {Item} item */
const keyOf = (item) => questionKey(item.task_id, item.question);

/** @type {(place: Place, signal: AbortSignal) => Promise<Inbox>} */
export async function load({ query: { cursor } }, signal) {
  /** @type {Inbox} */
  const inbox = await get("/inbox", { tenant: tenant(), limit: PAGE, cursor, consistency: "local" }, signal);
  const page = `${tenant()} ${cursor}`;
  const listed = new Set(inbox.questions.map(keyOf));
  // A form that the user is filling in stays in its place, so that a click cannot land on the next question.
  for (const [at, item] of (shown.page === page ? shown.items : []).entries()) {
    if (listed.has(keyOf(item)) || !hasDraft(keyOf(item))) continue;
    inbox.questions.splice(at, 0, { ...item, closed: item.closed ?? (await whyClosed(item, signal)) });
  }
  shown = { page, items: inbox.questions };
  return inbox;
}

/**
 * Returns a sentence about a question that has left the page, or undefined if it is still open.
 * @type {(item: Item, signal: AbortSignal) => Promise<string | undefined>}
 */
async function whyClosed({ task_id, question: { id } }, signal) {
  const task = await find(`/tasks/distributed/${task_id}`, { consistency: "local" }, signal);
  if (task?.questions?.some((/** @type {{id: number}} */ open) => open.id === id)) return undefined;
  const step = await stepOfQuestion(task_id, id, { consistency: "local" }, signal);
  if (step?.timed_out) return "The deadline has passed without an answer.";
  const winner = answerer(step?.answered_by);
  return winner ? `${winner} has answered this question.` : "This question was answered or withdrawn.";
}

/** @type {(item: Item, inbox: Inbox) => Element} */
function questionCard(item, inbox) {
  function dismiss() {
    inbox.questions.splice(inbox.questions.indexOf(item), 1);
    redraw();
  }
  // The draft ends when the user's own answer arrives, which can be after the page has seen the question close.
  const isClosed = item.closed !== undefined && hasDraft(keyOf(item));
  return h(
    "li",
    { key: keyOf(item) },
    h(
      "header",
      null,
      h("b", null, h("bdi", null, item.task_type)),
      item.task_name && h("bdi", null, item.task_name),
      taskLink(item.task_id),
      h("span.muted", null, "waiting for ", ago(item.question.asked_at)),
    ),
    questionForm(item.task_id, item.question, item.epoch),
    isClosed && h("p.question-closed", { role: "alert" }, h("bdi", null, item.closed), button("Dismiss", dismiss)),
  );
}

/** @param {Budget} budget */
const budgetCard = (budget) =>
  h(
    "li",
    { key: budget.id },
    h(
      "header",
      null,
      h("b", null, h("bdi", null, budget.id)),
      h("span.muted", null, "waiting for ", ago(budget.question.asked_at)),
    ),
    h("p", null, `The first waiting task needs ${exactly(budget.question.missing, budget.question.unit, budget.currency)} more.`),
    h(
      "p.tools",
      null,
      button("Grant…", () => grantBudget(budget)),
      button("Refuse…", () => refuseBudget(budget), { class: "danger" }),
    ),
  );

/** @type {(inbox: Inbox, place: Place) => unknown[]} */
export function draw(inbox, { query: { cursor } }) {
  const { questions, budget_requests: budgets, next_cursor: next } = inbox;
  const none = `No task of the tenant ${tenant()} is waiting for an answer.`;
  return [
    part(
      "Questions",
      { note: questions.length > 1 && "The oldest task is first." },
      questions.length
        ? h(
            "ol.cards.inbox",
            null,
            questions.map((item) => questionCard(item, inbox)),
          )
        : h("p.empty", null, cursor || next ? "This page has no questions. Other pages may have some." : none),
      (cursor || next) &&
        h(
          "nav.pages",
          { "aria-label": "Pages of questions" },
          cursor && h("a", { href: href("inbox") }, "First"),
          next && h("a", { href: href("inbox", { cursor: next }) }, "Next"),
        ),
    ),
    budgets.length > 0 &&
      part(
        "Budget requests",
        { note: "Tasks that exceed the budget wait for your decision." },
        h("ol.cards.inbox", null, budgets.map(budgetCard)),
      ),
  ];
}
