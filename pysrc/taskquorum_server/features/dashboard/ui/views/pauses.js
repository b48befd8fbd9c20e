// @ts-check
// Lists the pauses that keep tasks from being assigned, and creates and ends them.

import { act, ask, choice, field, say } from "../actions.js";
import { enc, get, request } from "../api.js";
import { h } from "../dom.js";
import { button, table } from "../parts.js";
import { href, reload } from "../route.js";

/** @typedef {{id: string, task_type?: string, tenant?: string, label?: string, all?: boolean, reason?: string}} Pause */
/** @typedef {{items: Pause[], next_cursor: string | null}} Page */
/** @typedef {import("../route.js").Place} Place */

export const title = "Pauses";
/** @type {string[]} */
export const kinds = [];
export const everyMs = 2_000;

/** @type {(place: Place, signal: AbortSignal) => Promise<Page>} */
export const load = ({ query }, signal) => get("/pauses", { limit: 200, consistency: "local", cursor: query.cursor }, signal);

/** @param {Pause} pause */
function affected(pause) {
  if (pause.task_type) return `Tasks of type ${pause.task_type}`;
  if (pause.tenant) return `Tasks of the tenant ${pause.tenant}`;
  return pause.label ? `Tasks with the label ${pause.label}` : "All tasks";
}

async function create() {
  const created = await ask({
    title: "Pause tasks",
    text: ["Matching tasks are still accepted, but they are not assigned to agents. Running tasks continue."],
    fields: [
      field("Name of the pause", h("input", { name: "id", required: true, autocomplete: "off" })),
      field(
        "Select tasks by",
        choice("by", [
          ["task_type", "Task type"],
          ["tenant", "Tenant"],
          ["label", "Label (key=value)"],
          ["all", "All tasks"],
        ]),
      ),
      field("Value", h("input", { name: "value", autocomplete: "off", dir: "auto" }), 'It is not needed for "All tasks".'),
      field("Reason", h("input", { name: "reason", autocomplete: "off", dir: "auto" })),
    ],
    act: "Pause",
    submit({ id, by, value, reason }) {
      if (by !== "all" && !value.trim()) throw new Error('The value is empty. Enter a value, or select "All tasks".');
      const body = { [by]: by === "all" || value.trim(), reason };
      return request("PUT", `/pauses/${enc(id.trim())}`, { body, headers: { "If-None-Match": "*" } }).catch((error) => {
        throw error.status === 412 ? new Error(`The pause ${id.trim()} exists already. Choose another name.`) : error;
      });
    },
  });
  if (created === null) return;
  say("The tasks are paused.");
  reload();
}

/** @param {Pause} pause */
const resume = (pause) =>
  act(
    {
      title: `End the pause ${pause.id}?`,
      text: [`${affected(pause)} will be assigned to agents again, unless another pause applies to them.`],
      act: "Resume",
    },
    () => request("DELETE", `/pauses/${enc(pause.id)}`),
    () => `The pause ${pause.id} has ended.`,
  );

/** @param {Page} page */
export function draw(page) {
  /** @type {import("../parts.js").Column<Pause>[]} */
  const columns = [
    { name: "Pause", cell: (pause) => h("b.wrapped", null, pause.id) },
    { name: "Applies to", cell: (pause) => h("bdi.wrapped", null, affected(pause)) },
    { name: "Reason", fill: true, from: "s", cell: (pause) => h("bdi.wrapped", null, pause.reason || "–") },
    {
      name: h("span.unseen", null, "Actions"),
      cell: (pause) => button("Resume…", () => resume(pause), { "aria-label": `End the pause ${pause.id}` }),
    },
  ];
  return [
    h(
      "div.headline",
      { key: "tools" },
      h("span.muted", null, "Paused tasks stay in the queue until their pause ends."),
      h("span.tools", null, button("Pause tasks…", create)),
    ),
    table({
      caption: "Pauses",
      columns,
      rows: page.items,
      key: (/** @type {Pause} */ pause) => pause.id,
      empty: "No tasks are paused.",
    }),
    page.next_cursor && h("nav.pages", { key: "pages" }, h("a", { href: href("pauses", { cursor: page.next_cursor }) }, "Next")),
  ];
}
