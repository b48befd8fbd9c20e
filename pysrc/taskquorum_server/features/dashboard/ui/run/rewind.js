// @ts-check
// The dialog that retries or forks a task from a step. It shows the server's preview of which steps are kept.

import { ask, field, say } from "../actions.js";
import { get, Problem, request } from "../api.js";
import { h } from "../dom.js";
import { number, plural } from "../format.js";
import { quantities } from "../parts.js";
import { drawAffected, livePreview } from "../preview.js";
import { reload } from "../route.js";
import { idempotencyKey, typedValue } from "../task_dialogs.js";
import { isGraph } from "./periods.js";
import { suffixOf } from "./steps.js";

/** @import { Step, Task } from "./steps.js" */

/** @typedef {(string | false | undefined)[]} Item A name, followed by tags. */

const NAMES_SHOWN_MAX = 100;
/** @type {Record<string, string>} */
const REMARKS = { replace: "result replaced", verify: "checked first" };
/** @type {Record<string, string>} */
const FATES = { run_again: "runs again", continue: "continues", if_unchanged: "may run again", keep: "kept" };

/**
 * @param {Task} task
 * @param {Step | null} step Null for a retry that continues where the task failed.
 * @param {boolean} isFork
 * @param {string} currency
 */
export async function rewind(task, step, isFork, currency) {
  const verb = isFork ? "Fork" : "Retry";
  const data = editor("data", "Change the task's data", "Data", task.task_data, () => plan.refresh());
  const result = editor("result", "Replace this step's result", "Result", step?.result ?? null, () => plan.refresh());
  const load = () =>
    get(`/tasks/${task.id}/steps/preview`, {
      from_step: step?.number,
      fork: isFork,
      replace: result.isOn(),
      new_data: data.isOn(),
    });
  const first = await load().catch((error) => say(`${verb} is not possible: ${error.message}`, true));
  if (!first) return;
  const plan = livePreview(first, load, (preview) => h("div.run-plan", null, drawPlan(preview, isFork, currency)));
  const canReplace = first.steps.some((/** @type {Step} */ one) => one.number === step?.number && one.can_replace);
  const headers = { "Taskquorum-Blob-Member": "$blob", ...(isFork ? { "Idempotency-Key": idempotencyKey() } : {}) };
  let mayHaveArrived = false;
  /** @param {string | null} preview */
  async function send(preview) {
    if (mayHaveArrived && !isFork && (await wasRetriedAfter(task, first.revision))) return task;
    const body = { from_step: step?.number, task_data: data.read(), result: result.read(), preview };
    try {
      return await (await request("POST", `/tasks/${task.id}/${verb.toLowerCase()}`, { body, headers })).json();
    } catch (error) {
      mayHaveArrived ||= error instanceof Problem && error.isUncertain;
      throw error;
    }
  }
  const what = isGraph(task)
    ? "The graph's unfinished tasks run again."
    : "This runs the same task again, with a full set of attempts.";
  const done = await ask({
    title: `${verb} ${task.task_type}${step ? ` from ${step.name.slice(0, 80)}${suffixOf(step)}` : ""}?`,
    text: [isFork ? "This creates a new task and leaves the original unchanged." : what],
    fields: [plan.element, canReplace && result.element, !isGraph(task) && data.element],
    act: verb,
    wide: true,
    submit: () => plan.confirm(send),
  });
  if (done === null) return;
  say(isFork ? "The fork was created." : "The task was retried.");
  if (isFork) location.hash = `#/tasks/${done.id}`;
  else reload();
}

/** @type {(task: Task, revision: number) => Promise<boolean>} */
async function wasRetriedAfter(task, revision) {
  const { events } = await get(`/tasks/distributed/${task.id}`, { include: "events" });
  return events.some((/** @type {any} */ event) => event.type === "retried" && event.revision > revision);
}

/**
 * A checkbox that reveals a field. A string is edited as text, and any other value as JSON.
 * @param {string} name
 * @param {string} offer
 * @param {string} label
 * @param {unknown} value
 * @param {() => void} onToggle
 */
function editor(name, offer, label, value, onToggle) {
  const isText = typeof value === "string";
  const text = isText ? value : JSON.stringify(value, null, 2);
  const area = h("textarea", { name, rows: 7, spellcheck: "false", class: isText && "prose" }, text);
  const wrapper = h("div", { hidden: true }, field(`${label} (${isText ? "text" : "JSON"})`, area));
  const onchange = () => {
    wrapper.toggleAttribute("hidden", !isOn());
    onToggle();
  };
  const box = h("input", { type: "checkbox", onchange });
  const isOn = () => /** @type {HTMLInputElement} */ (box).checked;
  const read = () => {
    if (!isOn()) return undefined;
    const typed = /** @type {HTMLTextAreaElement} */ (area).value;
    return isText ? typed : typedValue(name, typed);
  };
  return { element: h("div.run-editor", null, h("label", null, box, offer), wrapper), isOn, read };
}

/**
 * @param {Record<string, any>} preview
 * @param {boolean} isFork
 * @param {string} currency
 */
function drawPlan(preview, isFork, currency) {
  /** @type {{steps: Step[], tasks: Record<string, any>[]}} */
  const { steps, tasks } = /** @type {any} */ (preview);
  /** @type {(actions: string[]) => Item[]} */
  const itemsOf = (actions) =>
    steps
      .filter((step) => actions.includes(step.action))
      .map((step) => [nameOf(step), step.kind !== "step" && step.kind !== step.name && step.kind, REMARKS[step.action]]);
  /** @type {(words: string, cost: object) => unknown} */
  const costNote = (words, cost) => Object.keys(cost).length > 0 && [words, quantities(cost, currency)];
  const effects = [
    ...steps.filter((step) => step.kind === "effect" && ["run_again", "verify"].includes(step.action)).map(nameOf),
    ...tasks.flatMap((task) =>
      task.effects.map((/** @type {string} */ name) => `${name} in ${task.task_name ?? task.task_type}`),
    ),
  ];
  const uncertain = itemsOf(["if_unchanged"]);
  return [
    column("Kept", itemsOf(["keep", "replace"]), costNote("Not paid again: ", preview.cost_kept)),
    column("Run again", itemsOf(["run_again", "verify"]), costNote("Cost last time: ", preview.cost_run_again)),
    uncertain.length > 0 &&
      column("Run again if the new data changes them", uncertain, costNote("May be paid again: ", preview.cost_if_unchanged)),
    tasks.length > 0 && column("Children and dependents", groupsOf(tasks), null, tasks.length),
    preview.affected_count > 0 && drawAffected(/** @type {any} */ (preview), ""),
    h(
      "p",
      { class: effects.length ? "run-error" : "muted" },
      effects.length
        ? `${plural(effects.length, "effect")} may run again: ${effects.slice(0, NAMES_SHOWN_MAX).join(", ")}.`
        : "No recorded effect runs again.",
      tasks.some((task) => task.effects.length > 0) && " The run stops to ask before it repeats a child's effect.",
      uncertain.length > 0 &&
        steps.some((step) => step.kind === "effect" && step.action === "keep") &&
        " If the new data changes the arguments of a kept effect, the task fails there instead of repeating it.",
      preview.effects_kept > 0 &&
        ` ${plural(preview.effects_kept, "effect", "effects")} from this step on already happened and will not be repeated.`,
      ` Effects that the ${isFork ? "fork" : "task"} reaches for the first time run as usual.`,
    ),
    tasks.some((task) => task.action === "continue") &&
      h("p.muted", null, "A task that continues keeps its recorded results. If those caused its failure, retry from its step."),
    preview.has_more_tasks && h("p.bad", null, "More tasks are affected than can be listed, so the costs may be higher."),
  ];
}

/**
 * Counts the tasks that have the same name and fate. Those that run again come first.
 * @type {(tasks: Record<string, any>[]) => Item[]}
 */
function groupsOf(tasks) {
  return Object.entries(FATES).flatMap(([action, fate]) => {
    /** @type {Map<string, number>} */
    const counts = new Map();
    const names = tasks.filter((task) => task.action === action).map((task) => task.task_name ?? task.task_type);
    for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1);
    return [...counts].map(([name, count]) => [count > 1 ? `${number(count)} × ${name}` : name, fate]);
  });
}

/** @param {Step} step */
const nameOf = (step) => `${step.name}${suffixOf(step)}`;

/**
 * @param {string} title
 * @param {Item[]} items
 * @param {unknown} note
 */
function column(title, items, note, count = items.length) {
  /** @param {Item} item */
  const draw = ([name, ...tags]) =>
    h(
      "li",
      null,
      h("bdi", null, name),
      tags.map((tag) => (tag ? h("span.run-tag", null, tag) : null)),
    );
  const more = items.length - NAMES_SHOWN_MAX;
  return h(
    "section",
    { "aria-label": title },
    h("h3", null, `${title} (${number(count)})`),
    h(
      "ul",
      { tabindex: 0 },
      items.slice(0, NAMES_SHOWN_MAX).map(draw),
      more > 0 && h("li.muted", null, `and ${number(more)} more`),
    ),
    note && h("p.note", null, note),
  );
}
