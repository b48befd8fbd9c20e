// The steps on a task's page, a hundred at a time.
//
// The API pages by bytes, not by count, and steps raise no events. So the steps of the open task are kept here, shortened, and
// each load asks for one page of newer ones only.

import { find } from "../api.js";
import { h } from "../dom.js";
import { NONE, clock, moment, number } from "../format.js";
import { marks, part, state, table, taskLink } from "../parts.js";
import { href, route } from "../route.js";

const PAGE = 100;
const OUTCOME_MAX = 300; // Characters of a result or an error that are kept.
const TONES = { begun: "busy", called: "busy" };

let known = null;

/** {rows, complete} of a task that has steps, else null. `complete` is false while the node has more. */
export async function loadSteps(task, signal) {
  if (known?.id !== task.id || !task.steps) known = null;
  if (!task.steps) return null;
  const read = async (after) => {
    const page = await find(`/tasks/${task.id}/steps`, { after, consistency: "local" }, signal);
    signal.throwIfAborted(); // `known` may be another task's by now.
    return page;
  };
  let page = await read(known?.after ?? 0);
  if (page !== null && known !== null && known.version !== versionOf(page)) {
    known = null; // Steps were deleted: by a retry, a rollback or `forget_steps`.
    page = await read(0);
  }
  if (page === null) return null;
  known ??= { id: task.id, version: versionOf(page), after: 0, rows: new Map() };
  for (const step of page.items) {
    // A step that changes its status comes again under a higher number.
    const identity = JSON.stringify([step.name, step.key, step.n]);
    known.rows.delete(identity);
    known.rows.set(identity, shortened(step));
  }
  known.after = page.next_after ?? page.items.at(-1)?.number ?? known.after;
  return { rows: [...known.rows.values()], complete: page.next_after === null };
}

const versionOf = (page) => `${page.submit_revision} ${page.generation}`;

function shortened({ result, error, ...step }) {
  const text = error ? `${error.code}: ${error.message}` : (JSON.stringify(result) ?? "");
  // Joined anew, since a slice would keep all of a large result in memory.
  const kept = [...text.slice(0, 2 * OUTCOME_MAX)].slice(0, OUTCOME_MAX).join("");
  return { ...step, outcome: kept.length < text.length ? `${kept}…` : kept };
}

const COLUMNS = [
  { name: "Step", cell: nameOf },
  { name: "Status", cell: (step) => state(step.status, TONES[step.status]) },
  { name: "Cost", cell: (step) => marks(step.cost, number) },
  { name: "Child", cell: (step) => taskLink(step.child_id) },
  {
    name: "Result or error",
    fill: true,
    cell: ({ status, outcome }) => h("code.clipped", { class: status === "failed" && "bad", title: outcome }, outcome || NONE),
  },
  { name: "Time", from: "m", cell: ({ at }) => h("time", { datetime: at, title: moment(at) }, clock(Date.parse(at))) },
];

/** With its key, and which of those with this name and key it is, as `taskquorum steps` writes it. */
function nameOf({ name, key, n }) {
  const suffix = `${key ? ` [${key}]` : ""}${n ? ` #${n + 1}` : ""}`;
  return h("span.step", { title: name + suffix }, name, h("span.muted", null, suffix));
}

export function drawSteps(task, steps) {
  if (!steps || !task.steps) return null;
  const { rows, complete } = steps;
  const last = Math.max(1, Math.ceil(rows.length / PAGE));
  const page = Math.min(last, Math.max(1, Number.parseInt(route().query.steps, 10) || 1));
  const first = (page - 1) * PAGE;
  const shown = rows.slice(first, first + PAGE);
  const range = `${number(first + 1)} to ${number(first + shown.length)} of ${number(rows.length)}`;
  return part(
    "Steps",
    { note: rows.length > 0 && (complete ? range : `${range} read so far`), tools: last > 1 && pages(task, page, last) },
    table({ caption: "Steps", columns: COLUMNS, rows: shown, key: (step) => step.number, empty: "It keeps none now." }),
  );
}

/** The page is in the address. Turning it draws what is loaded already, so the reader's place and focus stay. */
function pages(task, page, last) {
  const turn = (text, to) => {
    const address = href(`tasks/${task.id}`, { ...route().query, steps: to > 1 ? to : null });
    const onclick = () => {
      history.replaceState(null, "", address);
      document.dispatchEvent(new Event("redraw"));
    };
    return h("button", { key: text, type: "button", onclick, disabled: to === page }, text);
  };
  return [turn("First", 1), turn("Previous", Math.max(1, page - 1)), turn("Next", Math.min(last, page + 1)), turn("Last", last)];
}
