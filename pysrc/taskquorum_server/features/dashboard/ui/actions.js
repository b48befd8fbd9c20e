// What an operator can do from the page. Each action first says in a dialog what will happen.

import { send } from "./api.js";
import { h, show } from "./dom.js";
import { plural } from "./format.js";
import { button } from "./parts.js";

const dialog = document.querySelector("dialog");
const said = document.querySelector("#said");

/** Tells the reader, also one who only hears the page, what came of an action. */
export function say(text, bad = false) {
  show(
    said,
    h("p", { class: bad ? "bad" : "good" }, h("span", null, text), button("Close", () => show(said), { "aria-label": "Close this message" })),
  );
}

/**
 * Opens the dialog and resolves to the values of its fields, or to null when it was closed.
 * `text` says what will happen, one paragraph for each item, and `act` is the text of the button. With `submit`, the dialog stays
 * open until that function succeeds, shows its errors, and resolves to its result.
 * @param {{title: string, text: any[], fields?: any[], act: string, danger?: boolean, wide?: boolean, submit?: (values: any) => any}} question
 * @returns {Promise<any>}
 */
export function ask({ title, text, fields = [], act, danger = false, wide = false, submit = (values) => values }) {
  return new Promise((resolve) => {
    const failure = h("p.bad", { role: "alert" });
    const confirm = h("button", { type: "submit", class: danger ? "danger" : "main" }, act);
    let busy = false;
    async function onsubmit(event) {
      event.preventDefault();
      if (busy) return;
      busy = true;
      confirm.setAttribute("aria-disabled", "true");
      try {
        close(await submit(Object.fromEntries(new FormData(form))));
      } catch (error) {
        // If the user closed the dialog in the meantime, the error must still be seen.
        if (form.isConnected) failure.textContent = error.message;
        else say(error.message, true);
      }
      busy = false;
      confirm.removeAttribute("aria-disabled");
    }
    const form = h(
      "form",
      { onsubmit },
      h("h2", { id: "asked" }, title),
      text.map((one) => h("p", null, one)),
      fields,
      failure,
      h("menu", null, button("Close", () => close(null)), confirm),
    );
    function close(value) {
      if (!form.isConnected) return;
      dialog.onclose = null;
      dialog.close();
      dialog.replaceChildren();
      resolve(value);
    }
    // The close event of the previous dialog can arrive after this one has opened.
    dialog.onclose = () => dialog.open || close(null);
    dialog.classList.toggle("wide", wide);
    dialog.replaceChildren(form);
    dialog.showModal();
    form.querySelector("input, select, textarea, menu button")?.focus();
  });
}

export const field = (name, input, hint) => h("label.field", null, h("span", null, name), input, hint && h("small", null, hint));

export const choice = (name, options, given) =>
  h("select", { name }, options.map(([value, text]) => h("option", { value, selected: value === given }, text)));

/** Asks, calls, and tells what came of it; `done` turns the answer into a sentence. */
export async function act(question, call, done) {
  const given = await ask(question);
  if (given === null) return;
  try {
    say(done(await call(given)));
    document.dispatchEvent(new Event("reload"));
  } catch (error) {
    say(`${question.title.replace("?", "")}: ${error.message}`, true);
  }
}

// ---- tasks ---------------------------------------------------------------------------------------

export const cancelTask = (task) =>
  act(
    {
      title: `Cancel ${task.task_type}?`,
      text: [
        task.join
          ? `This cancels the task and those of its ${plural(task.join.children, "child", "children")} that have not finished.`
          : "This cancels the task and its unfinished children. Tasks that depend on it follow their own dependency rules.",
        task.assigned_agent_id
          ? `${task.assigned_agent_id} is asked to stop. Recorded steps and the checkpoint are kept.`
          : "No agent is running the task.",
      ],
      fields: [
        field(
          "Mode",
          choice(
            "mode",
            [["cooperative", "Ask the agent, and wait up to 30 s"], ["kill", "Cancel immediately, without waiting for the agent"]],
          ),
        ),
      ],
      act: "Cancel the task",
      danger: true,
    },
    ({ mode }) => send("POST", `/tasks/${task.id}/cancel`, { mode }),
    ({ status }) => (status === "cancelled" ? "The task is cancelled." : "The task is being cancelled, and may clean up first."),
  );

export const rescheduleTask = (task) =>
  act(
    {
      title: `Reschedule ${task.task_type}?`,
      text: [
        task.assigned_agent_id
          ? `The attempt on ${task.assigned_agent_id} is stopped. The next attempt continues from the recorded steps and checkpoint.`
          : "The task returns to the queue.",
      ],
      fields: task.assigned_agent_id
        ? [field("Run it on", choice("where", [["any", "Any agent"], ["other", `Any agent except ${task.assigned_agent_id}`]]))]
        : [],
      act: "Reschedule",
    },
    ({ where }) => send(
      "POST",
      `/tasks/${task.id}/reschedule`,
      where === "other" ? { exclude_agents: [task.assigned_agent_id] } : {},
    ),
    (answer) => `The task is ${answer.status} again.`,
  );
