// @ts-check
// Shows a task's question with a form for the answer, and sends the answer.

import { say } from "./actions.js";
import { find, Problem, request, signedIn } from "./api.js";
import { h } from "./dom.js";
import { clearErrors, controlAt, InputError, jsonControl, schemaControl, showError } from "./forms.js";
import { now } from "./live.js";
import { ago, button } from "./parts.js";
import { reload } from "./route.js";

/** @typedef {{id?: number, name?: string, prompt: string, change?: string, schema: unknown, asked_at: string, deadline: string | null, otherwise?: unknown}} Question */
/** @typedef {{name: string | null, token: string | null, person?: string}} Answerer */

const NAME = "taskquorum.name";
const DRAFT = "taskquorum.draft";

/** @param {Answerer | null | undefined} by */
export function answerer(by) {
  if (by?.person) return by.person;
  if (!by?.name) return by?.token ? `token ${by.token}` : "";
  return by.token ? `${by.name} (token ${by.token})` : by.name;
}

/** @type {(taskId: string, question: Question) => string} */
export const questionKey = (taskId, question) => `${taskId} ${question.id} ${question.asked_at}`;

/**
 * Returns whether the user has begun to answer a question on this page, and has not succeeded yet.
 * @param {string} key
 */
export const hasDraft = (key) => document.querySelector(`form[data-key="${key}"][data-draft]`) !== null;

/**
 * Returns the prompt, the deadline and the form. Drawing it again keeps what the user has entered.
 * @param {string} taskId
 * @param {Question} question
 * @param {number} [epoch] Identifies a question that has no id.
 */
export function questionForm(taskId, question, epoch) {
  const key = questionKey(taskId, question);
  return h(
    "div.question",
    { key },
    h("p.prompt", { dir: "auto", tabindex: question.prompt.length > 500 ? 0 : null }, question.prompt),
    question.change && h("p.note", { dir: "auto" }, question.change),
    question.name?.startsWith("ui:") &&
      h("p.note", null, "The chat asks its user this question. You would answer in their place."),
    question.deadline && h("p.note", null, deadlineText(question, question.deadline)),
    answerForm(key, question.schema, answerSender(taskId, question, epoch)),
  );
}

/** @type {(question: Question, deadline: string) => unknown} */
function deadlineText(question, deadline) {
  if (Date.parse(deadline) <= now()) return "The deadline has passed.";
  const fallback =
    "otherwise" in question ? ["the answer is ", h("code", null, JSON.stringify(question.otherwise))] : "the task fails";
  return ["The deadline is ", ago(deadline), ". Without an answer, ", fallback, "."];
}

/**
 * Returns the recorded step of a question, if it has one. The id of a question asked through /suspend is above all step numbers.
 * @type {(taskId: string, id: number | undefined, query?: object, signal?: AbortSignal) => Promise<Record<string, any> | undefined>}
 */
export async function stepOfQuestion(taskId, id, query = {}, signal = undefined) {
  const steps = Number(id) < 2 ** 32 ? await find(`/tasks/${taskId}/steps`, { ...query, after: id }, signal) : null;
  return steps?.items.find((/** @type {any} */ step) => step.question?.id === id);
}

/**
 * Returns a function that sends an answer. It resolves to a sentence on the outcome, and whether that is bad.
 * @type {(taskId: string, question: Question, epoch?: number) => (json: string, by: string) => Promise<[unknown, boolean]>}
 */
function answerSender(taskId, question, epoch) {
  /** @type {Set<string>} The answers whose responses were lost, each with its name. */
  const unconfirmed = new Set();
  /** @type {(value: unknown, by: string | null | undefined) => string} */
  const mark = (value, by) => JSON.stringify([value, signedIn() ? "" : (by ?? "")]);

  /** @type {(conflict: Problem) => Promise<[unknown, boolean]>} */
  async function explain(conflict) {
    const step = await stepOfQuestion(taskId, question.id).catch(() => undefined);
    const by = conflict.document.answered_by ?? step?.answered_by;
    if (step?.timed_out) return ["The deadline had passed, so your answer was not used.", true];
    const isOwn = step && by?.person === signedIn()?.person && unconfirmed.has(mark(step.result, by?.name));
    if (isOwn)
      return [["The answer that you sent before had arrived, and was used: ", JSON.stringify(step.result).slice(0, 200)], false];
    if (!step && unconfirmed.size > 0)
      return ["The question is closed. The answer that you sent before may have been used.", true];
    const cause = answerer(by)
      ? [h("bdi", null, answerer(by)), " answered first"]
      : "The question was already answered or withdrawn";
    return [[cause, ", so your answer was not used."], true];
  }

  return async (text, by) => {
    const query = question.id === undefined ? { epoch, by } : { question: question.id, by };
    try {
      await request("POST", `/tasks/${taskId}/input`, { text, query });
      return ["Your answer was sent.", false];
    } catch (error) {
      if (error instanceof Problem && error.status === 409) return explain(error);
      if (error instanceof Problem && error.isUncertain) unconfirmed.add(mark(JSON.parse(text), by));
      throw error;
    }
  };
}

/**
 * A boolean schema with a title or a description gets the ordinary form, which shows them.
 * @param {unknown} schema
 */
const isYesOrNo = (schema) => JSON.stringify(schema) === '{"type":"boolean"}';

/**
 * Returns a control with two buttons, each of which sends its answer at once.
 * @param {() => void} begin Called when the pointer reaches the buttons.
 * @param {() => void} submit
 * @returns {ReturnType<typeof schemaControl>}
 */
function yesOrNo(begin, submit) {
  /** @type {string | undefined} */
  let pressed;
  /** @type {(text: string, json: string) => Element} */
  const answer = (text, json) =>
    button(text, (/** @type {MouseEvent} */ click) => {
      if (click.detail > 1) return; // The second click of a double click may have landed on the next question.
      pressed = json;
      submit();
      pressed = undefined; // The Enter key in the field for the name must not send this answer again.
    });
  const choices = h("div.form-choices", { onpointerenter: begin }, answer("Yes", "true"), answer("No", "false"));
  return { node: h("div.form-field", null, choices), read: () => pressed };
}

/**
 * @param {string} key
 * @param {unknown} schema
 * @param {(json: string, by: string) => Promise<[unknown, boolean]>} post
 */
function answerForm(key, schema, post) {
  const beginDraft = () => form.toggleAttribute("data-draft", true);
  const buttons = isYesOrNo(schema) ? yesOrNo(beginDraft, () => form.requestSubmit()) : null;
  const fields = buttons ?? schemaControl(schema, "Answer");
  let shown = fields;
  const name = h("input", { maxlength: 60, autocomplete: "name", dir: "auto", value: localStorage.getItem(NAME) ?? "" });
  const send = h("button.main", { type: "submit" }, "Send answer");
  const toggle = button("Edit as JSON", switchEditor, { class: "plain" });
  const person = signedIn()?.person;
  const who = person
    ? h("p.muted", null, "You answer as ", h("bdi", null, person), ".")
    : h("label.form-field", null, "Your name", name);
  const footer = h("div.form-footer", null, who, !buttons && [send, schema !== null && toggle]);
  /** @type {HTMLFormElement} */
  const form = h(
    "form.form-fields",
    { key, "data-keep": true, "aria-label": "Answer the question", onsubmit, onkeydown, oninput },
    fields.node,
    footer,
  );

  const inputs = () => /** @type {HTMLInputElement[]} */ ([...shown.node.querySelectorAll("input, select, textarea")]);
  restoreDraft();

  /** Keeps what the user has entered while they look at another page or sign in again. */
  function saveDraft() {
    const draft = { values: inputs().map(({ value, checked }) => ({ value, checked })), json: "", isJson: shown !== fields };
    try {
      draft.json = shown.read() ?? "";
    } catch {} // An unfinished answer has no JSON yet.
    sessionStorage.setItem(`${DRAFT} ${key}`, JSON.stringify(draft));
  }

  function restoreDraft() {
    const draft = JSON.parse(sessionStorage.getItem(`${DRAFT} ${key}`) ?? "null");
    if (draft === null) return;
    beginDraft();
    // If the user had added items to a list, the draft has more values than the new form has inputs. Show it as JSON then.
    if (draft.isJson) showEditor(jsonControl("Answer as JSON", draft.values[0].value));
    else if (draft.values.length !== inputs().length)
      showEditor(
        jsonControl("Answer as JSON", draft.json || JSON.stringify(draft.values.map((/** @type {any} */ one) => one.value))),
      );
    else for (const [at, input] of inputs().entries()) Object.assign(input, draft.values[at]);
  }

  /** @param {typeof fields} next */
  function showEditor(next) {
    shown.node.replaceWith(next.node);
    shown = next;
    toggle.textContent = shown === fields ? "Edit as JSON" : "Discard the JSON and use the form";
  }

  function switchEditor() {
    clearErrors(form);
    try {
      showEditor(shown === fields ? jsonControl("Answer as JSON", fields.read() ?? "") : fields);
      saveDraft();
    } catch (error) {
      report(error);
    }
  }

  /** @param {Event} event */
  function oninput({ target }) {
    if (target !== name) {
      beginDraft();
      saveDraft();
      return;
    }
    localStorage.setItem(NAME, name.value);
    for (const other of document.querySelectorAll(".form-footer input")) {
      if (other !== name && other instanceof HTMLInputElement) other.value = name.value;
    }
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (send.hasAttribute("aria-disabled")) return;
    clearErrors(form);
    send.setAttribute("aria-disabled", "true");
    beginDraft();
    try {
      const json = shown.read();
      if (json === undefined) throw new InputError("The answer is empty. Enter or select one.", shown.node);
      say(...(await post(json, name.value.trim())));
      form.removeAttribute("data-draft");
      sessionStorage.removeItem(`${DRAFT} ${key}`);
      reload();
    } catch (error) {
      send.removeAttribute("aria-disabled");
      report(error);
    }
  }

  /** @param {unknown} error */
  function report(error) {
    if (error instanceof InputError) return showError(error.node, error.message);
    if (!(error instanceof Problem)) throw error;
    if (error.status === 422) {
      const message =
        error.code === "missing_field" ? "This field is required." : error.message.replace(/\bthe body\b/, "the answer");
      return showError(controlAt(shown, error.document.field ?? "").node, message);
    }
    const advice = error.isUncertain ? " The answer may have arrived. It is safe to send it again." : "";
    form.append(h("p.bad.form-error", { role: "alert" }, `Sending failed: ${error.message}.${advice}`));
  }

  return form;
}
