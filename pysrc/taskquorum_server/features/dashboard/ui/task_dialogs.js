// @ts-check
// The dialogs that submit a task, send it a signal and delete it.

import { ask, field, say } from "./actions.js";
import { enc, get, request } from "./api.js";
import { h, show } from "./dom.js";
import { parseTyped } from "./exact_json.js";
import { plural } from "./format.js";
import { awaitedSignals, json } from "./parts.js";
import { href, reload, tenant } from "./route.js";

/** @import { Task } from "./run/steps.js" */

/** Returns the key for one dialog. If a response is lost, confirming again must not repeat the action. */
export const idempotencyKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** @returns {(path: string, body: unknown) => Promise<Response>} */
function postOnce() {
  const headers = { "Idempotency-Key": idempotencyKey(), "Taskquorum-Blob-Member": "$blob" };
  return (path, body) =>
    request("POST", path, { body, headers }).catch((error) => {
      if (!error.code?.startsWith("idempotency")) throw error;
      throw new Error("Your first request was carried out, without these changes. To send another one, open the dialog again.");
    });
}

/** @type {(name: string, typed: string) => unknown} */
export function typedValue(name, typed) {
  try {
    return parseTyped(typed.trim());
  } catch (error) {
    throw new Error(`The ${name} is not valid JSON: ${/** @type {Error} */ (error).message}. Put text in double quotes.`);
  }
}

/** @param {string} placeholder */
const dataField = (placeholder) =>
  field("Data (JSON)", h("textarea.id", { name: "data", rows: 6, spellcheck: "false", placeholder }));
/** @type {(name: string, more?: object) => Element} */
const line = (name, more) => h("input", { name, autocomplete: "off", autocapitalize: "off", dir: "auto", ...more });
/** @param {string[]} names */
const options = (names) => names.map((value) => h("option", { value }));

export async function submitTask() {
  const [post, owner] = [postOnce(), tenant()];
  const [list, about] = [h("datalist", { id: "choices" }), h("div.part.note", { "aria-live": "polite" })];
  const type = /** @type {HTMLInputElement} */ (line("type", { required: true, list: "choices" }));
  // The hints are optional, so the dialog does not wait for them.
  get("/task-types", { tenant: owner, consistency: "local" }).then(
    (types) => {
      show(list, options(types.items.map((/** @type {{name: string}} */ one) => one.name)));
      const describe = () => show(about, type.value.trim() && aboutType(types, type.value.trim()));
      type.oninput = describe;
      describe();
    },
    (error) => show(about, `The task types could not be listed: ${error.message}`),
  );
  const submitted = await ask({
    title: `Submit a task${owner === "default" ? "" : ` for ${owner}`}`,
    text: [],
    fields: [
      field("Type", type),
      list,
      about,
      dataField("{}"),
      field("Name (optional)", line("title")),
      field("Budget (optional)", line("budget")),
    ],
    act: "Submit",
    submit: async (given) => {
      const body = {
        tenant: owner,
        task_type: given.type.trim(),
        task_data: typedValue("data", given.data.trim() || "{}"),
        name: given.title.trim() || undefined,
        budget: given.budget.trim() || undefined,
      };
      return (await post("/tasks/distributed", body)).json();
    },
  });
  if (submitted !== null) location.hash = `#/tasks/${submitted.id}`;
}

/** @type {(types: {items: Record<string, any>[], any_type_agents: number, complete: boolean}, name: string) => unknown} */
function aboutType({ items, any_type_agents, complete }, name) {
  const type = items.find((one) => one.name === name);
  return [
    type?.description && h("p", { dir: "auto" }, type.description),
    complete &&
      !type?.agents &&
      !any_type_agents &&
      h("p", null, "No live agent accepts this type, so the task will wait for one."),
    type?.input_schema && h("details", null, h("summary", null, "Schema of the data"), json(type.input_schema)),
  ];
}

/** @type {(task: Task, name?: string) => Promise<void>} */
export async function sendSignal(task, name = awaitedSignals(task)[0]) {
  const post = postOnce();
  const sent = await ask({
    title: `Send a signal to ${task.name ?? task.task_type}`,
    text: ["If the task is not waiting for this signal, the signal is queued until the task reads it."],
    fields: [
      field("Signal", line("signal", { required: true, pattern: ".*\\S.*", list: "choices", value: name })),
      h("datalist", { id: "choices" }, options(awaitedSignals(task))),
      dataField("null"),
    ],
    act: "Send signal",
    submit: ({ signal, data }) => {
      const path = `/tasks/${task.id}/signals/${enc(awaitedSignals(task).includes(signal) ? signal : signal.trim())}`;
      return post(path, typedValue("data", data.trim() || "null"));
    },
  });
  if (sent === null) return;
  say("The signal was sent.");
  reload();
}

/** @type {(task: Task, descendants: number) => Promise<void>} */
export async function deleteTask(task, descendants) {
  const children = descendants > 0 ? ` and its ${plural(descendants, "child task")}` : "";
  const deleted = await ask({
    title: `Delete ${task.name ?? task.task_type}?`,
    text: [`This deletes the task${children}, with all data, results, steps and logs. It cannot be undone.`],
    act: "Delete the task",
    danger: true,
    submit: () =>
      request("DELETE", `/tasks/distributed/${task.id}`).catch((error) => error.status === 404 || Promise.reject(error)),
  });
  if (deleted === null) return;
  // Changing the view removes the current message.
  window.addEventListener("hashchange", () => say("The task was deleted."), { once: true });
  location.replace(href("tasks", { tenant: task.tenant }));
}
