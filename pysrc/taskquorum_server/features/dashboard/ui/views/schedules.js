// @ts-check
// Lists the schedules, shows the latest runs of one, and creates, changes, pauses, runs and deletes them.

import { act, ask, choice, field, say } from "../actions.js";
import { enc, find, get, Problem, request } from "../api.js";
import { h } from "../dom.js";
import { between, duration, moment, NONE, number } from "../format.js";
import { ago, button, facts, json, part, state, table, taskLink } from "../parts.js";
import { drawAffected, livePreview } from "../preview.js";
import { href, reload, tenant } from "../route.js";
import { idempotencyKey } from "../task_dialogs.js";

/**
 * @typedef {{id: string, task: {task_type?: string, template?: string}, cron?: string | null, every_ms?: number | null,
 *   timezone: string, overlap?: "skip" | "queue" | "cancel", catch_up_ms?: number, next_at: string | null,
 *   last_at: string | null, last_task_id: string | null, last_error: string | null, paused?: boolean, owed?: string[],
 *   dropped?: number, revision: number}} Schedule
 */
/** @typedef {{code: string, message: string}} Failure */
/** @typedef {{id: string, status: string, created_at: string, completed_at: string | null, error: Failure | null}} Run */
/** @typedef {{items: Schedule[], next_cursor: string | null} | {schedule: Schedule, runs: Run[]}} Data */
/** @typedef {import("../route.js").Place} Place */

const OVERLAP = {
  "": "Owe the new run, and start it afterwards (default)",
  skip: "Skip the new run",
  queue: "Submit the new run at once, and let it wait",
  cancel: "Cancel the previous run",
};

/**
 * Returns the options that the schedule's author chose. Release 0.8.0 stored `skip` and 60 seconds if there were none.
 * @param {Partial<Schedule>} schedule
 * @returns {Partial<Schedule>}
 */
const chosen = ({ overlap, catch_up_ms }) => (overlap === "skip" && catch_up_ms === 60_000 ? {} : { overlap, catch_up_ms });

/** @param {Data | null} data */
export const title = (data) => (data && "schedule" in data ? `Schedule ${data.schedule.id}` : "Schedules");
/** @type {string[]} */
export const kinds = [];
export const everyMs = 2_000;

/** @type {(place: Place, signal: AbortSignal) => Promise<Data>} */
export async function load({ id, query: { cursor } }, signal) {
  const query = { tenant: tenant(), consistency: "local" };
  if (id === null) return get("/schedules", { ...query, cursor, limit: 100 }, signal);
  const path = `/schedules/${enc(id)}`;
  const [schedule, runs] = await Promise.all([get(path, query, signal), find(`${path}/runs`, query, signal)]);
  return { schedule, runs: runs?.items ?? [] };
}

/** @param {Schedule} schedule */
const timing = ({ cron, every_ms, timezone }) =>
  cron ? [h("code", null, cron), ` ${timezone}`] : `every ${interval(Number(every_ms))}`;

/**
 * Formats an interval without rounding it.
 * @param {number} ms
 */
function interval(ms) {
  const units = Object.entries({ h: 3_600_000, min: 60_000, s: 1_000 });
  const [unit, size] = units.find(([, one]) => ms >= one && ms % one === 0) ?? ["ms", 1];
  return `${number(ms / size)} ${unit}`;
}

/** @param {string | null} time */
const since = (time) => (time ? [ago(time), " ago"] : NONE);

/**
 * Reads a schedule's task with its numbers as they are stored, because JavaScript would round long ones.
 * @param {Schedule} schedule
 */
async function storedTask(schedule) {
  const text = await (await request("GET", `/schedules/${enc(schedule.id)}`, { query: { tenant: tenant() } })).text();
  const { rawJSON } = /** @type {{rawJSON?: (text: string) => unknown}} */ (JSON);
  /** @type {(key: string, value: unknown, context?: {source: string}) => unknown} */
  const keep = (_, value, context) => (typeof value === "number" && rawJSON && context ? rawJSON(context.source) : value);
  return JSON.stringify(JSON.parse(text, keep).task, null, 2);
}

/** @param {Schedule} [schedule] */
async function edit(schedule) {
  const task = schedule ? await storedTask(schedule).catch((error) => say(error.message, true)) : '{"task_type": ""}';
  if (task === undefined) return;
  /** @type {(name: string, value: unknown, more?: object) => Element} */
  const input = (name, value, more) => h("input", { name, value, autocomplete: "off", ...more });
  const seconds = { type: "number", min: 0, step: "any" };
  const { overlap = "", catch_up_ms } = chosen(schedule ?? {});
  const late = input("late", catch_up_ms === undefined ? "" : catch_up_ms / 1000, { ...seconds, placeholder: "No limit" });
  const saved = await ask({
    title: schedule ? `Edit the schedule ${schedule.id}` : "New schedule",
    text: ["Enter either a cron expression or an interval."],
    fields: [
      !schedule && field("Name", input("id", "", { required: true, dir: "auto" })),
      field("Cron expression", input("cron", schedule?.cron, { placeholder: "30 2 * * *" })),
      field("Time zone", input("timezone", schedule?.timezone ?? "UTC", { required: true })),
      field("Interval in seconds", input("every", schedule?.every_ms ? schedule.every_ms / 1000 : "", seconds)),
      field("If the previous run has not finished", choice("overlap", Object.entries(OVERLAP), overlap)),
      field("Start a missed run up to this many seconds late", late),
      field("Task as JSON", h("textarea.id", { name: "task", rows: 6, required: true, spellcheck: "false" }, task)),
    ],
    act: "Save",
    submit: (values) => save(schedule, values),
  });
  if (saved === null) return;
  say("The schedule was saved.");
  reload();
}

/** @type {(schedule: Schedule | undefined, values: Record<string, string>) => Promise<unknown>} */
async function save(schedule, { id, cron, timezone, every, overlap, late, task }) {
  try {
    JSON.parse(task);
  } catch (error) {
    throw new Error(`The task is not valid JSON: ${/** @type {Error} */ (error).message}.`);
  }
  const settings = JSON.stringify({
    cron: cron.trim() || undefined,
    every_ms: every ? Math.round(Number(every) * 1000) : undefined,
    timezone: timezone.trim(),
    overlap: overlap || undefined,
    catch_up_ms: late ? Math.round(Number(late) * 1000) : undefined,
  });
  const [path, query] = [`/schedules/${enc(schedule?.id ?? id.trim())}`, { tenant: tenant() }];
  const headers = schedule ? { "If-Match": `"${schedule.revision}"` } : { "If-None-Match": "*" };
  try {
    return await request("PUT", path, { text: `{"task": ${task}, ${settings.slice(1)}`, query, headers });
  } catch (error) {
    if (!(error instanceof Problem && error.status === 412)) throw error;
    if (!schedule) throw new Error(`The schedule ${id} exists already. Choose another name.`);
    throw new Error("Somebody else has changed or deleted the schedule. Close this dialog and edit the current version.");
  }
}

/** @param {Schedule} schedule */
const remove = (schedule) =>
  act(
    {
      title: `Delete the schedule ${schedule.id}?`,
      text: ["The schedule submits no more tasks. Tasks that it has already submitted continue."],
      act: "Delete",
      danger: true,
    },
    async () => {
      location.hash = href("schedules", { tenant: tenant() });
      await request("DELETE", `/schedules/${enc(schedule.id)}`, { query: { tenant: tenant() } });
    },
    () => `The schedule ${schedule.id} was deleted.`,
  );

const ACTIONS = {
  pause: ["Pause", "The schedule submits no tasks until it is resumed. Its unfinished runs continue.", "is paused"],
  resume: ["Resume", "The schedule continues at its next due time. The due times in between are skipped.", "is active again"],
};

/** @type {(schedule: Schedule, verb: keyof typeof ACTIONS) => unknown} */
function change({ id }, verb) {
  const [name, text, done] = ACTIONS[verb];
  return act(
    { title: `${name} the schedule ${id}?`, text: [text], act: name },
    () => request("POST", `/schedules/${enc(id)}/${verb}`, { query: { tenant: tenant() } }),
    () => `The schedule ${id} ${done}.`,
  );
}

/** @param {Schedule} schedule */
async function runNow({ id }) {
  const [path, query] = [`/schedules/${enc(id)}`, { tenant: tenant() }];
  const load = () => get(`${path}/preview`, query);
  const first = await load().catch((error) => say(`The schedule cannot run now: ${error.message}`, true));
  if (!first) return;
  const plan = livePreview(first, load, (preview) =>
    drawAffected(preview, "No run is cancelled. It starts when the earlier runs have ended."),
  );
  const headers = { "Idempotency-Key": idempotencyKey() };
  const done = await ask({
    title: `Run the schedule ${id}?`,
    text: ["An extra run is submitted now."],
    fields: [plan.element],
    act: "Run",
    submit: () => plan.confirm((preview) => request("POST", `${path}/run`, { query, headers, body: { preview } })),
  });
  if (done === null) return;
  say(`The schedule ${id} has submitted an extra run.`);
  reload();
}

/** @type {(data: Data, place: Place) => unknown[]} */
export const draw = (data, place) =>
  "schedule" in data ? drawOne(data.schedule, data.runs) : drawList(data, place.query.cursor);

/** @type {(page: {items: Schedule[], next_cursor: string | null}, cursor: string | undefined) => unknown[]} */
function drawList({ items, next_cursor: next }, cursor) {
  /** @type {import("../parts.js").Column<Schedule>[]} */
  const columns = [
    { name: "Schedule", cell: ({ id }) => h("a.wrapped", { href: href(`schedules/${enc(id)}`), dir: "auto" }, h("b", null, id)) },
    { name: "Task", from: "m", cell: ({ task }) => h("bdi.wrapped", null, task.task_type ?? task.template ?? "graph") },
    { name: "When", from: "s", cell: timing },
    { name: "Next run", cell: (schedule) => (schedule.paused ? state("paused") : ago(schedule.next_at)) },
    { name: "Last run", from: "s", cell: (schedule) => since(schedule.last_at) },
    { name: "Owed", num: true, from: "s", cell: ({ owed }) => (owed?.length ? number(owed.length) : NONE) },
    {
      name: "Last task",
      cell: (schedule) => (schedule.last_error ? state("run missed", "bad") : taskLink(schedule.last_task_id)),
    },
  ];
  return [
    h(
      "div.headline",
      { key: "tools" },
      h("span.muted", null, "A schedule submits a task at recurring times."),
      h(
        "span.tools",
        null,
        button("New schedule…", () => edit()),
      ),
    ),
    table({
      caption: "Schedules",
      columns,
      rows: items,
      key: (/** @type {Schedule} */ schedule) => schedule.id,
      empty: `The tenant ${tenant()} has no schedules.`,
    }),
    (cursor || next) &&
      h(
        "nav.pages",
        { key: "pages", "aria-label": "Pages of schedules" },
        cursor && h("a", { href: href("schedules") }, "First"),
        next && h("a", { href: href("schedules", { cursor: next }) }, "Next"),
      ),
  ];
}

/** @type {(schedule: Schedule, runs: Run[]) => unknown[]} */
function drawOne(schedule, runs) {
  const { overlap = "", catch_up_ms } = chosen(schedule);
  /** @type {import("../parts.js").Column<Run>[]} */
  const columns = [
    { name: "Task", cell: (run) => taskLink(run.id) },
    { name: "Status", cell: (run) => state(run.status) },
    { name: "Submitted", cell: (run) => since(run.created_at) },
    { name: "Duration", num: true, from: "s", cell: (run) => duration(between(run.created_at, run.completed_at)) },
    {
      name: "Error",
      fill: true,
      from: "m",
      cell: (run) => h("span.clipped", { dir: "auto" }, run.error?.message || run.error?.code),
    },
  ];
  return [
    h(
      "div.headline",
      { key: "tools" },
      h("a", { href: href("schedules") }, "All schedules"),
      h(
        "span.tools",
        null,
        button("Run now…", () => runNow(schedule)),
        schedule.paused ? button("Resume…", () => change(schedule, "resume")) : button("Pause…", () => change(schedule, "pause")),
        button("Edit…", () => edit(schedule)),
        button("Delete…", () => remove(schedule), { class: "danger" }),
      ),
    ),
    schedule.last_error && h("p.bad", { key: "error" }, "Not every due time got a run: ", h("bdi", null, schedule.last_error)),
    schedule.paused && h("p.muted", { key: "paused" }, "The schedule is paused."),
    facts([
      ["When", timing(schedule)],
      ["Next run", schedule.next_at ? [`${moment(schedule.next_at)} (your time)`, h("br", null), ago(schedule.next_at)] : NONE],
      ["Last run was due", moment(schedule.last_at)],
      ["Owed runs", schedule.owed?.length ? schedule.owed.map((due) => h("div", { key: due }, moment(due))) : NONE],
      ["Dropped runs", number(schedule.dropped ?? 0)],
      ["If runs overlap", OVERLAP[overlap]],
      ["Missed runs start", catch_up_ms === undefined ? "however late" : `within ${interval(catch_up_ms)}`],
    ]),
    part(
      "Latest runs",
      { note: "Up to 20 runs are listed." },
      table({
        caption: "Latest runs",
        columns,
        rows: runs,
        key: (/** @type {Run} */ run) => run.id,
        empty: "There are no recent runs.",
      }),
    ),
    part("Task", null, json(schedule.task)),
  ];
}
