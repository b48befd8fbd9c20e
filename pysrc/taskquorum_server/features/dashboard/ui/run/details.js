// @ts-check
// Draws the details of the selected step or task.

import { h } from "../dom.js";
import { clock, duration, level, moment, number } from "../format.js";
import { answerer } from "../forms_question.js";
import { now } from "../live.js";
import { actionOnDemand, drawingOnDemand } from "../on_demand.js";
import { agentLink, ago, awaitedSignals, button, ENDED, facts, marks, quantities, state, taskLink } from "../parts.js";
import { href } from "../route.js";
import { swatch } from "./legend.js";
import { drawOutput } from "./output.js";
import { isGraph, totalsOf } from "./periods.js";
import { keyOf, ownerOf } from "./rows.js";
import { noted } from "./steps.js";
import { hasStopped, needsCaller } from "./store.js";
import { errorSection, section, valueSection } from "./values.js";

/** @import { Row } from "./rows.js" */
/** @import { Focus, Run } from "./store.js" */

const RETRYABLE = new Set(["parked", "failed", "cancelled", "completed"]);

/**
 * @param {Run} run
 * @param {Row} row
 */
export function drawDetails(run, row) {
  const focus = run.focus?.id === row.task.id ? run.focus : null;
  const isCause = run.cause !== null && keyOf(run.cause) === row.key;
  return h(
    "section.run-details",
    { key: row.key, tabindex: -1, "aria-label": "Details" },
    h(
      "header",
      { key: "title" },
      h("h2", null, h("bdi", null, row.name.slice(0, 200)), h("bdi.muted", null, row.suffix)),
      state(row.mismatch ? `${row.status}, but the replay differs` : row.status, row.tone),
      isCause && row.parent && h("span.run-tag", null, "root cause"),
    ),
    actions(run, row),
    row.mismatch && drawMismatch(row.mismatch),
    row.label === null ? taskDetails(run, row, focus) : stepDetails(run, row, focus),
  );
}

/**
 * Returns whether a task cannot be retried by itself, so that the retry starts at the call that it is a part of.
 * @type {(above: Row, row: Row) => boolean}
 */
const isTiedTo = (above, { step, task }) =>
  Boolean(step) || needsCaller(task) || (task.status === "completed" && ENDED.has(above.task.status));

/**
 * @param {Run} run
 * @param {Row} row
 */
function actions(run, row) {
  const owner = ownerOf(row);
  if (!owner) return null;
  let [from, retried] = [row, owner];
  for (let above = ownerOf(retried); above && isTiedTo(above, retried); above = ownerOf(above))
    [from, retried] = [retried, above];
  return h(
    "p.tools",
    { key: "actions" },
    row.step && button("Fork from here…", () => rewind(owner.task, row.step, true, run.currency)),
    from.step &&
      RETRYABLE.has(retried.task.status) &&
      run.mayRetry(retried.task) &&
      button(from === row ? "Retry from here…" : "Retry from this child…", () =>
        rewind(retried.task, from.step, false, run.currency),
      ),
    row.step?.status === "asked" &&
      row.step.question?.signal &&
      !hasStopped(row.task) &&
      button("Send this signal…", () => sendSignal(row.task, row.step?.question.signal)),
    row.label === null && h("a.button", { href: `#/tasks/${row.task.id}` }, "Open task"),
  );
}

/** @param {Record<string, any>} step */
function resultTitle(step) {
  if (step.timed_out) return "Default, because nobody answered in time";
  return step.question ? "Answer" : "Result";
}

/** @param {Focus | null} focus */
const loggedTraceback = (focus) =>
  focus?.log.findLast((line) => line.level === "error" && /^\s*(\| )?\s*File "/m.test(line.text))?.text;

/**
 * @param {Run} run
 * @param {Row} row
 * @param {Focus | null} focus
 */
function stepDetails(run, row, focus) {
  const { step, task } = row;
  const output = section("Output", drawOutput(task, row.label));
  if (!step) return output;
  const { notes = {}, question, error } = step;
  const input = notes.input ?? run.tasks.get(task.id)?.journal?.inputs.get(notes.input_key);
  const isModelCall = typeof notes.model === "string" || (typeof input?.model === "string" && "content" in input);
  const shortened = notes.input_cut ? " (shortened)" : "";
  const [tokensIn, tokensOut, waited] = ["input_tokens", "output_tokens", "waited_ms"].map((name) => noted(step, name));
  const attempt = ownerOf(row)?.attempts.findLast((one) => one.epoch <= step.epoch);
  const isReused = task.forked_from && row.end !== null && row.end < Date.parse(task.created_at);
  const isWork = row.kind === "step" || row.kind === "effect";
  return [
    error && errorSection(error, error.details?.traceback ?? (step.ended_attempt && loggedTraceback(focus))),
    isModelCall && [
      step.status === "completed" && valueSection("Response", step.result, task.tenant, drawResponse),
      input !== undefined
        ? valueSection(`Request${shortened}`, input, task.tenant, drawRequest)
        : h(
            "p.note",
            { key: "unrecorded" },
            notes.input_cut
              ? "The task had no room left to record this request."
              : "To see requests too, run the agent with record_inputs=True.",
          ),
    ],
    facts([
      ["Model", typeof notes.model === "string" ? h("bdi", null, notes.model) : null],
      ["Tokens", tokensIn === null && tokensOut === null ? null : `${number(tokensIn ?? 0)} in, ${number(tokensOut ?? 0)} out`],
      ["Cost", quantities(step.cost, run.currency)],
      ["Cost with nested steps", row.children.length ? quantities(row.cost, run.currency) : null],
      [
        "Duration",
        `${duration(Math.max(0, (row.end ?? now()) - row.start))}${waited ? `, ${duration(waited)} of it waiting` : ""}`,
      ],
      ["Retries", isWork ? number(noted(step, "retries") ?? 0) : null],
      ["Started", h("time", { title: moment(row.start) }, clock(row.start))],
      ["Until", row.status === "sleeping" ? moment(step.until_ms) : null],
      ["Deadline", question?.deadline && moment(question.deadline)],
      ["Answered by", step.answered_by && h("bdi", null, answerer(step.answered_by))],
      ["Name verified", step.answered_by?.name ? (step.answered_by.person ? "Yes, by signing in" : "No") : null],
      ["Number", `${step.number} (${row.kind})`],
      isReused ? ["Reused from", taskLink(task.forked_from)] : ["Attempt", attempt && isWork ? number(attempt.number) : null],
      ["Child", step.child_id && taskLink(step.child_id)],
    ]),
    question?.prompt && valueSection("Question", question.prompt, task.tenant),
    notes.replaced && h("p.note", { key: "replaced" }, "This result was supplied in a retry or fork. The function did not run."),
    !isModelCall &&
      step.status === "completed" &&
      row.kind !== "sleep" &&
      valueSection(resultTitle(step), step.result, task.tenant),
    !isModelCall && input !== undefined && valueSection(`Input${shortened}`, input, task.tenant),
    output,
  ];
}

/**
 * @param {Run} run
 * @param {Row} row
 * @param {Focus | null} focus
 */
function taskDetails(run, row, focus) {
  const { task } = row;
  const why = focus?.why;
  /** @type {(given: object, write?: any) => unknown} */
  const listed = (given, write) => (Object.keys(given).length ? marks(given, write) : null);
  /** @type {[string, any][]} */
  const capabilities = Object.entries(task.requirements.capabilities);
  const traceback = task.error && !focus?.attempt ? loggedTraceback(focus) : undefined;
  const predicted = why?.predicted?.level === "all" ? null : why?.predicted;
  return [
    row.parent && why && !hasStopped(task) && h("p.why", { key: "why" }, why.why),
    task.error && errorSection(task.error, traceback),
    signals(task),
    section("Output", drawOutput(task, null)),
    task.status === "completed" && valueSection("Result", task.result, task.tenant),
    (task.checkpoint ?? null) !== null && valueSection("Checkpoint", task.checkpoint, task.tenant),
    "task_data" in task && valueSection("Data", task.task_data, task.tenant),
    focus?.log.some((line) => line.text !== traceback) || focus?.attempt ? log(row, focus, traceback) : null,
    times(row),
    attempts(run, row, focus),
    section(
      "Task",
      facts([
        ["Type", h("bdi", null, task.task_type)],
        ["Tasks completed", isGraph(task) ? `${number(task.join.completed)} of ${number(task.join.children)}` : null],
        ["Cost", row.parent && quantities(row.cost, run.currency)],
        ["Cost without children", task.children?.length ? quantities(run.costs.get(task.id)?.own, run.currency) : null],
        ["Cost of stopped, retried or lost calls", quantities(task.steps?.cost_unrecorded, run.currency)],
        ["Cost limit", quantities(task.max_cost, run.currency)],
        ["Budget", task.budget && h("a", { href: href("tasks", { budget: task.budget, tenant: task.tenant }) }, task.budget)],
        ["Priority", number(task.priority)],
        ["Expected", predicted?.p50_ms ? `${duration(predicted.p50_ms)} (90 % within ${duration(predicted.p90_ms)})` : null],
        ["Expected start", why?.predicted_start && task.status === "ready" ? ago(why.predicted_start) : null],
        ["Deadline", task.deadline && moment(task.deadline)],
        ["Needs", listed(Object.fromEntries(capabilities.map(([name, need]) => [name, need.min])), level)],
        ["Resources", listed(task.requirements.resources)],
        ["Labels", row.parent && listed(task.labels)],
        ["Writes", task.writes?.join(", ")],
        ["Reads", task.reads?.join(", ")],
      ]),
    ),
  ];
}

/** @param {Row} row */
function times(row) {
  const items = totalsOf(row.periods, now()).map(({ kind, label, ms }) =>
    h("li", { key: label }, swatch(kind), label, " ", h("span.muted.num", null, duration(ms))),
  );
  return section("Where the time went", items.length > 0 && h("ul.run-times", null, items));
}

/** @param {Row["task"]} task */
function signals(task) {
  /** @type {(name: string, status: unknown) => Element} */
  const item = (name, status) => h("li", null, h("bdi.id", null, name), status);
  const queued = ENDED.has(task.status) ? "never read" : "queued";
  const items = [
    ...awaitedSignals(task).map((name) => item(name, state("awaited", "idle"))),
    ...Object.entries(task.signals_queued ?? {}).map(([name, count]) => item(name, state(`${number(count)} ${queued}`, "wait"))),
  ];
  return section("Signals", items.length > 0 && h("ul.run-attempts", { tabindex: 0 }, items));
}

/**
 * @param {Run} run
 * @param {Row} row
 * @param {Focus | null} focus
 */
function attempts(run, row, focus) {
  const current = Number(focus?.attempt ?? row.task.attempts);
  const items = row.attempts.map((one) =>
    h(
      "li",
      { key: one.number },
      h(
        "a",
        {
          href: href(`tasks/${run.id}`, { task: row.task.id, attempt: one.number }),
          title: "Show this attempt's log",
          "aria-current": one.number === current ? "true" : null,
        },
        `Attempt ${one.number}`,
      ),
      one.isReplay && h("span.run-tag", null, "replay"),
      h("bdi", { class: one.hasFailed && "bad" }, one.outcome),
      h("span.muted.num", null, duration(Math.max(0, (one.end ?? now()) - one.start))),
      agentLink(one.agent),
    ),
  );
  return section("Attempts", items.length > 0 && h("ol.run-attempts", { tabindex: 0 }, items));
}

/**
 * @param {Row} row
 * @param {Focus} focus
 * @param {string | undefined} traceback It is shown with the error already.
 */
function log({ task }, focus, traceback) {
  const lines = focus.log
    .filter((line) => line.text !== traceback)
    .map((line, index) =>
      h(
        "li",
        { key: index, class: line.level === "error" && "bad" },
        h("span.num", null, line.t ? clock(Date.parse(line.t)) : ""),
        ` ${line.level ?? ""} `,
        h("bdi", null, line.text),
      ),
    );
  return section(
    task.attempts > 1 ? `Log of attempt ${focus.attempt ?? task.attempts}` : "Log",
    lines.length
      ? h("ol.log", { tabindex: 0, "data-follow": !hasStopped(task) }, lines)
      : h("p.empty", null, "This attempt logged nothing."),
  );
}

/** Opens the dialog for a retry or a fork. */
export const rewind = actionOnDemand(async () => (await import("./rewind.js")).rewind);
export const sendSignal = actionOnDemand(async () => (await import("../task_dialogs.js")).sendSignal);
const drawMismatch = drawingOnDemand(async () => (await import("./mismatch.js")).drawMismatch);
const drawRequest = drawingOnDemand(async () => (await import("./messages.js")).drawRequest);
const drawResponse = drawingOnDemand(async () => (await import("./messages.js")).drawResponse);
