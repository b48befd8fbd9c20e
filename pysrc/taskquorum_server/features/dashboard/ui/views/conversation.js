// @ts-check
// Shows one session as the chat that its user has seen, with each turn's status and cost.

import { isMessage, isRecord } from "../conversation/load.js";
import { drawMessage, folded, turnState } from "../conversation/messages.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { questionForm } from "../forms_question.js";
import { ago, asksPerson, ENDED, quantities, state, taskLink, value } from "../parts.js";
import { here, href } from "../route.js";
import { followOnly, streamedParts } from "../run/output.js";

export { load } from "../conversation/load.js";

/** @import { Page, Turn } from "../conversation/load.js" */

export const kinds = ["task"];
export const styles = ["conversation/chat.css", "inbox.css"];
/** Steps and a client's updates cause no events. */
export const everyMs = 2_000;

/** @param {Page | null} page */
export const title = (page) => page?.session.title ?? "Conversation";

/** @param {Page} page */
export function drawn({ session, turns }) {
  const current = turns.get(session.current_turn);
  followOnly(current ? [current.task] : []);
}

export const leave = () => followOnly([]);

/** @param {Turn} turn */
function drawOutcome({ task, cost }) {
  /** @type {{code: string, message: string}[]} */
  const problems = [...(task.warnings ?? [])];
  if (task.error && task.status !== "completed") problems.push(task.error);
  return [
    problems.map(({ code, message }) => h("p.bad", null, h("b", null, code), " ", h("bdi", null, message))),
    h(
      "p.chat-facts",
      null,
      turnState(task),
      h("span", null, ago(task.created_at), " ago"),
      h("span", null, quantities(cost.total, cost.currency) ?? "no cost"),
      taskLink(task.id, "Steps"),
    ),
  ];
}

/** @param {Turn} turn */
function drawUnrecorded(turn) {
  const { task } = turn;
  const prompt = task.task_data?.message;
  const parts = ENDED.has(task.status) ? [] : streamedParts(task);
  /** @type {any[]} */
  const questions = task.questions ?? [];
  return h(
    "li",
    { key: task.id },
    isMessage(prompt) ? drawMessage(prompt) : drawValue(`Data of ${task.task_type}`, task.task_data),
    parts.length > 0 && drawMessage({ role: "assistant", parts }),
    task.status === "completed" && "result" in task && drawValue("Result", task.result),
    questions
      .filter(asksPerson)
      .map((question) => h("div.chat-message", { key: `question ${question.id}` }, questionForm(task.id, question, task.epoch))),
    drawOutcome(turn),
  );
}

/** @type {(label: string, given: unknown) => Element} */
const drawValue = (label, given) => h("div.chat-message", null, h("small.muted", null, label), value(given));

/**
 * @param {any} item
 * @param {string} label
 * @param {Page["turns"]} turns
 */
function drawItem(item, label, turns) {
  if (!isRecord(item)) return h("li", { key: label }, drawValue(label, item));
  const turn = turns.get(item.turn);
  return h("li", { key: label }, item.messages.map(drawMessage), turn && drawOutcome(turn));
}

/**
 * Returns the number of the first item that a client has appended after the submit of a turn without a record.
 * @param {{recent_turns: string[], late_items: {turn: string, first_number: number}[]}} session
 * @param {string} id
 */
function numberAfter({ recent_turns, late_items }, id) {
  const position = recent_turns.indexOf(id);
  if (position < 0) return Infinity;
  return late_items.find(({ turn }) => recent_turns.includes(turn, position))?.first_number ?? Infinity;
}

/**
 * @param {Page} page
 * @param {import("../route.js").Place} place
 */
export function draw({ session, items, firstNumber, hasEarlier, held, turns, unrecorded, nextCursor }, { query }) {
  /** @type {(text: string, changes: import("../route.js").Query) => Element} */
  const link = (text, changes) => h("li", { key: text }, h("a", { href: here({ ...query, ...changes }) }, text));
  const end = firstNumber + items.length;
  /** @type {(number: number) => Element[]} */
  const turnsBefore = (number) =>
    unrecorded
      .filter(({ task }) => Math.max(firstNumber, Math.min(end, numberAfter(session, task.id))) === number)
      .map(drawUnrecorded);
  return [
    h(
      "div.headline",
      { key: "state" },
      h("code.muted", null, session.id),
      session.deleting && state("deleting", "wait"),
      h("a", { href: href("tasks", { session: session.id, tenant: session.tenant }) }, plural(session.turns, "turn")),
    ),
    h(
      "ol.chat",
      { key: "chat" },
      session.state !== null && h("li", { key: "state" }, folded("State", value(session.state))),
      hasEarlier && link("Earlier messages", { before: firstNumber }),
      items.flatMap((item, position) => [
        ...turnsBefore(firstNumber + position),
        drawItem(item, `Item ${firstNumber + position}`, turns),
      ]),
      nextCursor && link("Earlier turns", { cursor: nextCursor }),
      turnsBefore(end),
      held.length > 0 && h("li.muted", { key: "held" }, "Added during this turn. The model gets these in the next one."),
      held.map((item, position) => drawItem(item, `Held item ${position + 1}`, turns)),
      (query.before || query.cursor) && link("Newest messages", { before: null, cursor: null }),
    ),
  ];
}
