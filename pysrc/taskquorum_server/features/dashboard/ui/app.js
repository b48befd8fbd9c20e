// The page's frame: which view is open, when its data is loaded again, and whether the node still answers.
//
// What always holds: a view is drawn whole from `live`, its own data and the address. Its data is loaded again when the stream
// says that something of its kind changed: one load at a time, at most for a sixth of the time, and not while nobody looks.

import { askForToken, changeToken, choice } from "./actions.js";
import { get, onTokenWanted } from "./api.js";
import { h, show } from "./dom.js";
import { duration, number } from "./format.js";
import { elsewhere, follow, live, onNews } from "./live.js";
import { state } from "./parts.js";
import { route, setTenant, tenant } from "./route.js";
import * as activity from "./views/activity.js";
import * as agents from "./views/agents.js";
import * as alerts from "./views/alerts.js";
import * as budgets from "./views/budgets.js";
import * as cluster from "./views/cluster.js";
import * as conflicts from "./views/conflicts.js";
import * as graphs from "./views/graphs.js";
import * as locks from "./views/locks.js";
import * as task from "./views/task.js";
import * as tasks from "./views/tasks.js";

const VIEWS = { cluster, activity, tasks, graphs, agents, conflicts, locks, budgets, alerts };
const LOAD_PAUSE_MS = 1_000;
const LOAD_SHARE = 5; // After a load it pauses for so many times as long as it took.

const at = (id) => document.getElementById(id);

let place = route();
let view = null;
let data = null;
let problem = null;

// ---- loading -------------------------------------------------------------------------------------

let stale = false;
let timer = null;
let loading = null;
let loadedAt = 0;
let nextAt = 0;

function loadAgain() {
  stale = true;
  if (timer !== null || loading !== null || document.hidden || !view.load) return;
  timer = setTimeout(loadNow, Math.max(0, nextAt - performance.now()));
}

async function loadNow() {
  timer = null;
  stale = false;
  const [asked, stop, began] = [place, new AbortController(), performance.now()];
  loading = stop;
  try {
    const loaded = await view.load(asked, stop.signal);
    if (asked !== place) return;
    [data, problem] = [loaded, null];
  } catch (error) {
    if (asked !== place) return;
    problem = error;
  }
  loading = null;
  loadedAt = performance.now();
  nextAt = loadedAt + Math.max(LOAD_PAUSE_MS, LOAD_SHARE * (loadedAt - began));
  redraw();
  if (stale) loadAgain();
}

/** Whether what the stream said has to do with the open view. */
function matters(changed) {
  if (changed === null || problem !== null) return true;
  const everyMs = typeof view.everyMs === "function" ? view.everyMs(data) : view.everyMs;
  if (everyMs && performance.now() - loadedAt > everyMs) return true;
  if (!changed.kinds.some((kind) => view.kinds.includes(kind))) return false;
  const tasksAlone = changed.kinds.every((kind) => kind === "task" || !view.kinds.includes(kind));
  return !(tasksAlone && view.concerns && changed.tasks !== null) || view.concerns(changed.tasks, place);
}

function open() {
  loading?.abort();
  clearTimeout(timer);
  [place, data, problem, loading, timer, nextAt] = [route(), null, null, null, null, 0];
  view = place.view === "tasks" && place.id !== null ? task : (VIEWS[place.view] ?? cluster);
  loadAgain();
  redraw();
}

// ---- drawing -------------------------------------------------------------------------------------

let drawing = null;

function redraw() {
  drawing ??= requestAnimationFrame(() => {
    drawing = null;
    draw();
  });
}

function draw() {
  const name = typeof view.title === "function" ? view.title(data) : view.title;
  const wrong = alerts.alerts(live.status).length;
  document.title = `${wrong ? `(${wrong}) ` : ""}${name} · taskquorum`;
  for (const link of document.querySelectorAll("nav a[data-view]")) {
    if (link.dataset.view === (place.view in VIEWS ? place.view : "cluster")) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  show(at("wrong"), wrong ? h("b", null, number(wrong)) : null);
  show(at("node"), connection());
  show(at("lost"), live.connected || live.heardAt === null ? null : lost());
  show(at("title"), name);
  show(at("view"), content());
  if (live.status !== null && !performance.getEntriesByName("first-view").length) performance.mark("first-view");
}

function content() {
  if (live.status === null) {
    return h("p.empty", { key: "wait" }, live.problem ? `There is no picture yet: ${live.problem}.` : "Connecting…");
  }
  if (view.load && data === null && !view.drawsAtOnce) {
    return h("p", { key: "wait", class: problem ? "bad" : "empty" }, problem ? `${problem.message}.` : "Loading…");
  }
  return [
    problem && live.connected && h("p.bad", { key: "problem" }, `This is not the newest: ${problem.message}.`),
    view.draw(data, place),
  ];
}

const connection = () => [
  live.connected
    ? state("live", "good")
    : state(live.heardAt === null ? "connecting" : "not connected", live.heardAt === null ? "idle" : "bad"),
  " ",
  h("b", null, live.nodeId ?? ""),
];

/** The node of this page is gone: how old the picture is, and where there is a newer one. */
function lost() {
  const others = elsewhere();
  return [
    h(
      "p",
      { role: "status" },
      h("b", null, `${live.nodeId} ${live.refused ? `tells nothing: ${live.problem}` : "does not answer"}.`),
      " It is tried again and again. ",
      others.length > 0 && "A browser lets this page ask its own node only, so open it at another:",
    ),
    h(
      "p.tools",
      null,
      others.map((node) => h("a.button", { key: node.nodeId, href: node.href }, `${node.nodeId}, ${new URL(node.href).host}`)),
    ),
    h(
      "p.muted",
      null,
      "What you see is ",
      h("b.num", null, duration(Math.floor((Date.now() - live.heardAt) / 1000) * 1000)),
      " old.",
    ),
  ];
}

// ---- whose objects, and who asks -----------------------------------------------------------------

async function drawTenant() {
  const known = await get("/tenants", { limit: 200, consistency: "local" }).then(
    (page) => page.items.map((one) => one.id),
    () => [],
  );
  const names = [...new Set(["default", tenant(), ...known])].sort();
  const select = choice("tenant", names.map((name) => [name, name]), tenant());
  select.id = "tenant";
  select.onchange = () => {
    setTenant(select.value);
    open();
  };
  at("tenant").replaceWith(select);
}

onTokenWanted(askForToken);
onNews((changed) => {
  if (changed !== undefined && matters(changed)) loadAgain();
  redraw();
});
window.addEventListener("hashchange", () => {
  const before = place;
  open();
  if (before.view === place.view && before.id === place.id) return; // Another filter: the reader stays where she is.
  window.scrollTo(0, 0);
  at("title").focus({ preventScroll: true });
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) loadAgain();
});
document.addEventListener("redraw", redraw);
document.addEventListener("reload", () => {
  nextAt = 0;
  loadAgain();
});
document.querySelector(".skip").onclick = (event) => {
  event.preventDefault();
  at("title").focus();
};
at("token").onclick = changeToken;
setInterval(() => live.connected || redraw(), 1_000);
open();
follow();
drawTenant();
