// @ts-check
// The dialog that retries or forks a task from a step. It shows the server's preview of which steps are kept.

import { ask, field, say } from "../actions.js";
import { get, request } from "../api.js";
import { h, show } from "../dom.js";
import { number, plural } from "../format.js";
import { quantities } from "../parts.js";
import { reload } from "../route.js";
import { idempotencyKey, typedValue } from "../task_dialogs.js";
import { suffixOf } from "./steps.js";

/** @import { Step, Task } from "./steps.js" */

const NAMES_SHOWN_MAX = 100;

/**
 * @param {Task} task
 * @param {Step | null} step Null for a retry that continues where the task failed.
 * @param {boolean} isFork
 * @param {string} currency
 */
export async function rewind(task, step, isFork, currency) {
  const verb = isFork ? "Fork" : "Retry";
  /** @param {boolean} replace */
  const loadPreview = (replace) => get(`/tasks/${task.id}/steps/preview`, { from_step: step?.number, fork: isFork, replace });
  let preview;
  try {
    preview = await loadPreview(false);
  } catch (error) {
    say(`${verb} is not possible: ${/** @type {Error} */ (error).message}`, true);
    return;
  }
  const plan = h("div.run-plan", { "aria-live": "polite" }, drawPlan(preview, isFork, currency));
  const data = editor("data", "Change the task's data", "Data", task.task_data);
  const result = editor("result", "Replace this step's result", "Result", step?.result ?? null, async (replace) => {
    const drawn = await loadPreview(replace).then(
      (loaded) => drawPlan(loaded, isFork, currency),
      (error) => h("p.bad", null, error.message),
    );
    if (replace === result.isOn()) show(plan, drawn);
  });
  const canReplace = preview.steps.some((/** @type {Step} */ one) => one.number === step?.number && one.can_replace);
  const key = idempotencyKey();
  const submit = async () => {
    const body = { from_step: step?.number, task_data: data.read(), result: result.read() };
    const headers = { "Taskquorum-Blob-Member": "$blob", ...(isFork ? { "Idempotency-Key": key } : {}) };
    return (await request("POST", `/tasks/${task.id}/${verb.toLowerCase()}`, { body, headers })).json();
  };
  const done = await ask({
    title: `${verb} ${task.task_type}${step ? ` from ${step.name.slice(0, 80)}${suffixOf(step)}` : ""}?`,
    text: [isFork ? "This creates a new task and leaves the original unchanged." : "This runs the same task again."],
    fields: [plan, canReplace && result.element, data.element],
    act: verb,
    wide: true,
    submit,
  });
  if (done === null) return;
  if (isFork) location.hash = `#/tasks/${done.id}`;
  else reload();
}

/**
 * A checkbox that reveals a field. A string is edited as text, and any other value as JSON.
 * @param {string} name
 * @param {string} offer
 * @param {string} label
 * @param {unknown} value
 * @param {(isOn: boolean) => void} [onToggle]
 */
function editor(name, offer, label, value, onToggle) {
  const isText = typeof value === "string";
  const text = isText ? value : JSON.stringify(value, null, 2);
  const area = h("textarea", { name, rows: 7, spellcheck: "false", class: isText && "prose" }, text);
  const wrapper = h("div", { hidden: true }, field(`${label} (${isText ? "text" : "JSON"})`, area));
  const onchange = () => {
    wrapper.toggleAttribute("hidden", !isOn());
    onToggle?.(isOn());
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
  /** @type {Step[]} */
  const steps = preview.steps;
  const kept = steps.filter((step) => step.action === "keep" || step.action === "replace");
  const again = steps.filter((step) => step.action === "run_again" || step.action === "verify");
  const effects = again.filter((step) => step.kind === "effect");
  const [saved, paid] = [quantities(preview.cost_kept, currency), quantities(preview.cost_run_again, currency)];
  return [
    column("Kept", kept, saved && ["Not paid again: ", saved]),
    column("Run again", again, paid && ["Cost last time: ", paid]),
    h(
      "p",
      { class: effects.length ? "run-error" : "muted" },
      effects.length
        ? `${plural(effects.length, "effect")} may run again: ${effects.slice(0, NAMES_SHOWN_MAX).map(nameOf).join(", ")}.`
        : "No recorded effect runs again.",
      preview.effects_kept > 0 &&
        ` ${plural(preview.effects_kept, "effect", "effects")} from this step on already happened and will not be repeated.`,
      ` Effects that the ${isFork ? "fork" : "task"} reaches for the first time run as usual.`,
    ),
  ];
}

/** @param {Step} step */
const nameOf = (step) => `${step.name}${suffixOf(step)}`;

/**
 * @param {string} title
 * @param {Step[]} steps
 * @param {unknown} note
 */
function column(title, steps, note) {
  /** @type {Record<string, string>} */
  const remarks = { replace: "result replaced", verify: "checked first" };
  /** @param {Step} step */
  const item = (step) =>
    h(
      "li",
      null,
      h("bdi", null, nameOf(step)),
      [step.kind !== "step" && step.kind !== step.name && step.kind, remarks[step.action]].map((tag) =>
        tag ? h("span.run-tag", null, tag) : null,
      ),
    );
  const more = steps.length - NAMES_SHOWN_MAX;
  return h(
    "section",
    { "aria-label": title },
    h("h3", null, `${title} (${number(steps.length)})`),
    h(
      "ul",
      { tabindex: 0 },
      steps.slice(0, NAMES_SHOWN_MAX).map(item),
      more > 0 && h("li.muted", null, `and ${number(more)} more`),
    ),
    note && h("p.note", null, note),
  );
}
