// @ts-check
// The run view: a task with its steps, waits and children as a tree, and the details of the row that the URL selects.

import { cancelTask, rescheduleTask } from "../actions.js";
import { h } from "../dom.js";
import { duration, number, plural } from "../format.js";
import { questionForm } from "../forms_question.js";
import { now } from "../live.js";
import { actionOnDemand, drawingOnDemand } from "../on_demand.js";
import {
  agentLink,
  ago,
  asksPerson,
  bar,
  button,
  ENDED,
  facts,
  marks,
  part,
  quantities,
  state,
  taskLink,
  taskState,
} from "../parts.js";
import { here, href, redraw, reload, replaceQuery, route } from "../route.js";
import { drawDetails, rewind, sendSignal } from "../run/details.js";
import { emittingSteps, followOnly } from "../run/output.js";
import { isGraph } from "../run/periods.js";
import { keyOf, rowsOf } from "../run/rows.js";
import { drawCandidates, drawEvents } from "../run/scheduling.js";
import { drawSplit } from "../run/split.js";
import { HELD, hasStopped, needsCaller, Run } from "../run/store.js";
import { drawTree, scrollToRow } from "../run/tree.js";

/** @import { Place } from "../route.js" */
/** @import { Row } from "../run/rows.js" */
/** @import { Task } from "../run/steps.js" */

const deleteTask = actionOnDemand(async () => (await import("../task_dialogs.js")).deleteTask);
const drawLanes = drawingOnDemand(async () => (await import("../run/lanes.js")).drawLanes);

export const kinds = ["task"];
export const styles = ["run.css", "inbox.css"];
export const keepsData = true;

const RESCHEDULABLE = new Set(["ready", "delayed", "assigned", "running"]);
const QUESTIONS_SHOWN_MAX = 20;

/** @type {Run | null} */
let current = null;
/** @type {{stamp: string, visible: Row[], byKey: Map<string, Row>} | null} */
let tree = null;
/** The key of the row that was last scrolled to, and the selection for which a load was last requested. */
let [scrolledTo, requested] = ["", ""];

/** @param {Run | null} run */
export const title = (run) => run?.root.task_type ?? "Task";

/** @param {Run} run */
export const isPartial = (run) => run.isPartial;

/** @param {string[]} ids */
export const concerns = (ids) => current === null || !current.tasks.size || ids.some((id) => current?.tasks.has(id));

/**
 * Steps cause no events, and neither does the end of a sleep, so an unfinished run is also read at intervals.
 * @param {Run | null} run
 */
export function everyMs(run) {
  const tasks = [...(run?.tasks.values() ?? [])].flatMap(({ task }) => [task, ...(task.children ?? [])]);
  if (tasks.some((task) => HELD.has(task.status))) return 1_000;
  return tasks.every(hasStopped) ? null : 5_000;
}

/**
 * @param {Place} place
 * @param {AbortSignal} signal
 */
export async function load({ id, query }, signal) {
  current ??= new Run(/** @type {string} */ (id));
  const run = current;
  await run.load(query, signal);
  return run;
}

export function leave() {
  current?.timelines.stop();
  [current, tree, scrolledTo, requested] = [null, null, "", ""];
  followOnly([]);
}

/**
 * Returns the rows and the selected one. If the selected step no longer exists, its task is selected.
 * @param {Run} run
 * @param {Place} place
 */
function layOut(run, { query }) {
  const emitting = [...run.tasks.values()].map(({ task }) => emittingSteps(task));
  const stamp = JSON.stringify([run.version, run.timelines.version, emitting]);
  if (tree?.stamp !== stamp) tree = { stamp, ...rowsOf(run) };
  const selection = run.selection(query);
  const { visible, byKey } = tree;
  return { visible, byKey, selected: byKey.get(keyOf(selection)) ?? byKey.get(selection.task) ?? visible[0] };
}

/**
 * @param {Run} run
 * @param {Place} place
 */
export function draw(run, place) {
  const task = run.root;
  const { visible, byKey, selected } = layOut(run, place);
  /** @type {(row: Row, isClick: boolean) => void} */
  const select = (row, isClick) => {
    const isImplied = row.task.id === run.id && row.label !== null;
    replaceQuery({ tenant: route().query.tenant, by: route().query.by, task: isImplied ? null : row.task.id, step: row.label });
    // On a narrow page the details are below the tree.
    const details = document.querySelector(".run-details");
    if (isClick && details && details.getBoundingClientRect().top > 0.7 * window.innerHeight) {
      window.scrollBy(0, details.getBoundingClientRect().top - 0.5 * window.innerHeight);
    }
  };
  const focus = run.focus?.id === selected.task.id ? run.focus : null;
  const reportsProgress = task.status === "running" || task.status === "waiting";
  const chart = showsLanes(place)
    ? drawLanes(run, [...byKey.values()], selected, select)
    : drawTree(run, visible, selected, select);
  return [
    h(
      "div.headline",
      { key: "state" },
      taskState(task),
      task.name && h("bdi.muted", null, task.name),
      h("code.muted", null, task.id),
      Object.keys(task.labels).length > 0 && marks(task.labels),
      reportsProgress && task.progress > 0 && bar(task.progress, `${Math.round(task.progress * 100)} %`),
      task.progress_message && h("bdi.muted", null, task.progress_message),
      tools(run),
    ),
    why(run),
    warnings(task),
    questions(run),
    summary(run, visible[0]),
    layouts(place),
    drawSplit(chart, drawDetails(run, selected)),
    [...run.tasks.values()].some((one) => one.task.children_next_cursor) &&
      h("p.note", { key: "cut" }, "The run has more children than the tree can show. The graph shows all of them."),
    selected.label === null && [drawCandidates(focus?.why), drawEvents(selected.task.events)],
  ];
}

/**
 * @param {Run} run
 * @param {Place} place
 */
export function drawn(run, place) {
  const { visible, selected } = layOut(run, place);
  followOnly(selected.task.id === run.id ? [run.root] : [run.root, selected.task]);
  if (showsLanes(place)) {
    scrolledTo = "";
  } else if (scrolledTo !== selected.key) {
    scrolledTo = selected.key;
    scrollToRow(visible.indexOf(selected));
    redraw();
  }
  const [id, attempt] = [run.selection(place.query).task, place.query.attempt];
  const wanted = `${id} ${attempt}`;
  if (requested !== wanted && (run.focus?.id !== id || run.focus.attempt !== attempt)) reload();
  requested = wanted;
}

/** @param {Place} place */
const showsLanes = (place) => place.query.by === "agent";

/** @param {Place} place */
function layouts(place) {
  /** @type {(text: string, by: string | null, isCurrent: boolean) => Element} */
  const link = (text, by, isCurrent) =>
    h("a.button", { href: here({ ...place.query, by }), "aria-current": isCurrent ? "true" : null }, text);
  return h(
    "nav.run-layouts",
    { key: "layouts", "aria-label": "Layout of the run" },
    link("Tree", null, !showsLanes(place)),
    link("By agent", "agent", showsLanes(place)),
  );
}

/** @param {Run} run */
function tools(run) {
  const task = run.root;
  const hasFailed = ["parked", "failed"].includes(task.status);
  return h(
    "span.tools",
    null,
    run.turn?.previous && h("a.button", { href: `#/tasks/${run.turn.previous}` }, "Previous turn"),
    run.turn?.next && h("a.button", { href: `#/tasks/${run.turn.next}` }, "Next turn"),
    (task.join || task.parent_task_id || task.dependencies.length > 0) && h("a.button", { href: `#/graphs/${task.id}` }, "Graph"),
    hasFailed && run.mayRetry(task) && button("Retry…", () => rewind(task, null, false, run.currency)),
    hasFailed && needsCaller(task) && h("a.button", { href: `#/tasks/${task.awaited_by.task_id}` }, "Retry from its caller"),
    RESCHEDULABLE.has(task.status) && !task.cancel_requested && button("Reschedule…", () => rescheduleTask(task)),
    !ENDED.has(task.status) && !isGraph(task) && button("Send signal…", () => sendSignal(task)),
    ENDED.has(task.status) &&
      !task.parent_task_id &&
      button("Delete…", () => deleteTask(task, run.costs.get(task.id)?.tasks - 1), { class: "danger" }),
    !ENDED.has(task.status) && button("Cancel…", () => cancelTask(task), { class: "danger" }),
  );
}

/** @param {Run} run */
function why({ root: { status, error }, why: explained }) {
  const hasFailed = error && status !== "completed";
  const isExplained = explained && !ENDED.has(status);
  if (!hasFailed && !isExplained) return null;
  return h(
    "div.why.run-why",
    { key: "why", class: (status === "failed" || status === "parked") && "run-failed" },
    isExplained && h("p", null, h("b", null, "Now: "), explained.why),
    isExplained &&
      explained.would_run.length > 0 &&
      h("p", null, h("b", null, "Closest match: "), explained.would_run.join("; ")),
    hasFailed && h("p.bad", null, h("b", null, h("bdi", null, error.code)), " ", h("bdi", null, error.message)),
  );
}

/** @param {Task} task */
function warnings(task) {
  const line = (/** @type {Record<string, string>} */ { code, message }) =>
    h("p", null, state("warning", "wait"), " ", h("b", null, code), " ", h("bdi", null, message));
  return task.warnings?.length > 0 && h("div.why.warnings", { key: "warnings" }, task.warnings.map(line));
}

/**
 * Draws a form for each open question of the root, of the loaded tasks and of their children.
 * @param {Run} run
 */
function questions(run) {
  /** @type {Map<string, Task>} */
  const tasks = new Map([[run.id, run.root]]);
  for (const parent of tasks.values()) {
    for (const child of run.tasks.get(parent.id)?.task.children ?? []) tasks.set(child.id, child);
  }
  const open = [...tasks.values()].flatMap((task) => {
    /** @type {(import("../forms_question.js").Question & {signal: string | null})[]} */
    const asked = task.questions ?? [];
    return asked.filter(asksPerson).map((question) => ({ task, question }));
  });
  const cards = open
    .slice(0, QUESTIONS_SHOWN_MAX)
    .map(({ task, question }) =>
      h(
        "li",
        { key: `${task.id} ${question.id ?? task.epoch}` },
        task.id !== run.id && h("p.muted", null, "Asked by ", taskLink(task.id, task.name ?? task.task_type)),
        questionForm(task.id, question, task.epoch),
      ),
    );
  const note = open.length > cards.length && `These are the first ${cards.length} of ${number(open.length)}.`;
  return open.length > 0 && part("Open questions", { note }, h("ul.cards", null, cards));
}

/**
 * @param {Run} run
 * @param {Row} root
 */
function summary(run, root) {
  const { task, attempts } = root;
  const cost = run.costs.get(run.id);
  const time = now();
  const runningMs = attempts.reduce((total, one) => total + Math.max(0, (one.end ?? time) - one.start), 0);
  const replays = attempts.filter((one) => one.isReplay).length;
  const knowsAll = attempts.length === task.attempts;
  const journal = run.tasks.get(run.id)?.journal;
  const steps = journal?.steps.size;
  const conversation = href(`conversations/${encodeURIComponent(task.session)}`, { tenant: task.tenant });
  const hasForgotten = Boolean(journal?.generation) && task.checkpoint !== null;
  return h(
    "div.run-summary",
    { key: "summary" },
    facts([
      ["Submitted", [ago(task.created_at), " ago"]],
      ["Duration", duration(Math.max(0, (root.end ?? time) - root.start))],
      ["On an agent", knowsAll && attempts.length ? duration(runningMs) : null],
      [cost?.complete === false ? "Total cost, at least" : "Total cost", quantities(root.cost, run.currency)],
      ["Reused", cost?.reused && !task.reused_from ? number(cost.reused) : null],
      ["Saved", quantities(cost?.saved, run.currency)],
      [
        hasForgotten ? "Steps kept (others were deleted)" : "Steps",
        steps || hasForgotten ? `${number(steps)}${run.isPartial ? " so far" : ""}` : null,
      ],
      ["Child tasks", cost?.tasks > 1 ? number(cost?.tasks - 1) : null],
      [
        "Attempts",
        task.attempts ? `${number(task.attempts)}${knowsAll && replays ? ` (${plural(replays, "replay")})` : ""}` : null,
      ],
      ["Agent", task.assigned_agent_id && agentLink(task.assigned_agent_id)],
      ["Conversation", task.session && h("a", { href: conversation }, task.session)],
      ["Part of", task.parent_task_id && taskLink(task.parent_task_id)],
      ["Reused from", task.reused_from && taskLink(task.reused_from)],
      ["Forked from", task.forked_from && taskLink(task.forked_from)],
    ]),
  );
}
