// @ts-check
// The dashboard's shell: it imports the view that the URL names, keeps that view's data fresh, and draws the navigation.
//
// A view is always drawn whole from `live`, its own data and the URL. Its data is loaded again when the stream reports a change
// of a kind that the view shows.

import { say } from "./actions.js";
import { alerts, refreshAlerts } from "./alerts.js";
import { onTokenWanted, signedIn } from "./api.js";
import { h, show } from "./dom.js";
import { duration, number } from "./format.js";
import { count as countInbox } from "./inbox_count.js";
import { elsewhere, follow, live, onNews } from "./live.js";
import { state } from "./parts.js";
import { PAUSE_FACTOR, Resource } from "./resource.js";
import { bindTenant, boundTenant, here, route, setTenant, tenant } from "./route.js";
import { drawTenants, tenants } from "./tenants.js";

/** @typedef {import("./route.js").Place} Place */
/** @typedef {{kinds: string[], tasks: string[] | null}} Changes */
/**
 * The exports of a module in views/.
 * @typedef {object} View
 * @property {string | ((data: any) => string)} title
 * @property {string[]} kinds The kinds of object whose changes make the view load again.
 * @property {(data: any, place: Place) => unknown} draw
 * @property {(place: Place, signal: AbortSignal) => Promise<any>} [load]
 * @property {string[]} [styles] Stylesheets to load before the first draw.
 * @property {(tasks: string[], place: Place) => boolean} [concerns] Whether a change of these tasks affects the view.
 * @property {number | ((data: any) => number | null)} [everyMs] The refresh interval for data that changes without an event.
 * @property {(data: any) => boolean} [isPartial] Whether further pages remain to be loaded.
 * @property {boolean} [drawsAtOnce] Whether `draw` accepts null before the data has arrived.
 * @property {boolean} [keepsData] Whether the data stays valid when only the URL's query changes.
 * @property {(data: any, place: Place) => void} [drawn] Called after each draw.
 * @property {() => void} [leave] Called when the user goes to another view or object.
 */

const INBOX_PAUSE_MS = 2_000;
/** @type {Record<string, string>} The views that have a separate module for a single object. */
const DETAIL_VIEWS = { tasks: "task", graphs: "graph", conversations: "conversation", budgets: "budget" };

/** @param {string} id */
const at = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** The navigation in index.html is the list of views. The link `data-view="x"` opens views/x.js. */
const links = [...document.querySelectorAll("nav a[data-view]")].map((link) => /** @type {HTMLElement} */ (link));

const access = () => import("./access.js");
if (location.search) await (await access()).finishSignIn();
const signedInTenant = signedIn()?.tenant ?? "*";
bindTenant(signedInTenant === "*" ? null : signedInTenant);

let place = route();
let placeBound = boundTenant();
let placeTenant = tenant();
/** @type {View | null} */
let view = null;
/** @type {Resource<any> | null} */
let content = null;
let importFailed = false;
/** Counts navigations, so that a view that arrives late does not replace a newer one. */
let visits = 0;

const inbox = new Resource(countInbox, { pauseMs: INBOX_PAUSE_MS });

// ---- opening a view ------------------------------------------------------------------------------

/** @type {Map<string, Promise<unknown>>} */
const stylesheets = new Map();

/** @param {string} name */
function loadStylesheet(name) {
  const loading =
    stylesheets.get(name) ??
    new Promise((onload, onerror) => document.head.append(h("link", { rel: "stylesheet", href: name, onload, onerror })));
  stylesheets.set(name, loading);
  return loading;
}

/**
 * Returns whether the user may open a view. Views of the whole cluster need a token for all tenants.
 * @param {HTMLElement} link
 */
const isOffered = (link) => boundTenant() === null || !("allTenants" in link.dataset);

/**
 * @param {Place} wanted
 * @returns {Promise<View>}
 */
async function importView(wanted) {
  const link = links.find((one) => one.dataset.view === wanted.view);
  if (link === undefined || !isOffered(link)) {
    const why = link ? "This view needs access to all tenants." : `The dashboard has no view named "${wanted.view}".`;
    return { title: "Page not found", kinds: [], draw: () => h("p.empty", null, `${why} Choose another view from the menu.`) };
  }
  const imported = await import(`./views/${(wanted.id !== null && DETAIL_VIEWS[wanted.view]) || wanted.view}.js`);
  await Promise.all((imported.styles ?? []).map(loadStylesheet));
  return imported;
}

/** On a narrow page, the menu is one row that scrolls sideways. */
function revealLink() {
  const link = links.find((one) => one.dataset.view === place.view);
  link?.closest("nav")?.scrollTo({ left: link.offsetLeft - window.innerWidth / 2 });
}

async function open() {
  if (signedIn()) await (await access()).followTenant();
  const named = route().query.tenant;
  // Put the displayed tenant into the URL, so that a shared link opens the same tenant.
  if (named !== tenant()) history.replaceState(null, "", here({ ...route().query, tenant: tenant() }));
  const [before, beforeTenant, beforeBound] = [place, placeTenant, placeBound];
  [place, placeTenant, placeBound] = [route(), tenant(), boundTenant()];
  setTenant(placeTenant);
  if (beforeTenant !== placeTenant) inbox.reload();
  const isSame =
    before.view === place.view && before.id === place.id && beforeTenant === placeTenant && beforeBound === placeBound;
  if (isSame && view?.keepsData) return redraw();
  if (before.query.cursor !== place.query.cursor) window.scrollTo(0, 0);
  content?.stop();
  content = null;
  if (!isSame) {
    if (!at("said").querySelector(".bad")) show(at("said"));
    view?.leave?.();
    view = null;
    window.scrollTo(0, 0);
    if (before.view !== place.view || before.id !== place.id) at("title").focus({ preventScroll: true });
  }
  if (named && named !== placeTenant && named !== "*")
    say(`You have no access to the tenant ${named}, so this page shows ${placeTenant}.`, true);
  if (view === null) revealLink();
  const visit = ++visits;
  const imported = view ?? (await importView(place).catch(() => null));
  if (visit !== visits) return;
  [view, importFailed] = [imported, imported === null];
  const load = view?.load;
  content = load ? new Resource((signal) => load(place, signal), { isPartial: view?.isPartial }) : null;
  content?.refresh();
  redraw();
}

/**
 * Returns whether the open view must load again. `changed` is null if anything may have changed.
 * @param {Changes | null} changed
 */
function isAffected(changed) {
  if (view === null || content === null) return false;
  if (changed === null || content.problem !== null) return true;
  const everyMs = typeof view.everyMs === "function" ? view.everyMs(content.data) : view.everyMs;
  if (everyMs && performance.now() - content.loadedAt > everyMs) return true;
  const { kinds } = view;
  const relevant = changed.kinds.filter((kind) => kinds.includes(kind));
  if (relevant.some((kind) => kind !== "task")) return true;
  return relevant.length > 0 && (changed.tasks === null || (view.concerns?.(changed.tasks, place) ?? true));
}

// ---- drawing -------------------------------------------------------------------------------------

let isDrawPending = false;
let drawPauseEndsAt = 0;
/** @type {number | undefined} */
let drawTimer;

function redraw() {
  if (isDrawPending) return;
  isDrawPending = true;
  requestAnimationFrame(() => {
    isDrawPending = false;
    const began = performance.now();
    draw();
    const ended = performance.now();
    drawPauseEndsAt = ended + PAUSE_FACTOR * (ended - began);
  });
}

/** The node sends an update twice a second. Drawing a large view that often would leave no time for input and requests. */
function redrawAfterPause() {
  clearTimeout(drawTimer);
  drawTimer = setTimeout(redraw, drawPauseEndsAt - performance.now());
}

function draw() {
  const data = content?.data ?? null;
  const name = typeof view?.title === "function" ? view.title(data) : (view?.title ?? "taskquorum");
  const firing = alerts().items.length;
  document.title = `${firing ? `(${firing}) ` : ""}${name} · taskquorum`;
  for (const link of links) {
    if (link.dataset.view === place.view) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
    link.parentElement?.toggleAttribute("hidden", !isOffered(link));
  }
  const person = signedIn()?.person;
  show(at("person"), person && h("bdi", { title: person }, person));
  show(at("token"), person ? "Sign out" : "Token…");
  show(at("wrong"), firing > 0 && h("b", null, number(firing)));
  show(at("asking"), inbox.data?.count ? h("b", null, number(inbox.data.count), inbox.data.more && "+") : null);
  show(at("node"), connection());
  show(at("lost"), !live.connected && live.heardAt !== null && lost(live.heardAt));
  show(
    at("held"),
    live.connected && !live.hasLeader && leaderless(),
    alerts().items.some((alert) => alert.name === "restore_unconfirmed") && onHold(),
  );
  show(at("title"), name);
  drawTenants();
  const problem = content?.problem ?? null;
  if (view === null || live.status === null || (content !== null && data === null && !view.drawsAtOnce)) {
    show(at("view"), placeholder(problem));
    return;
  }
  const heading = data === null ? "The data could not be loaded" : "The data below may be out of date";
  show(
    at("view"),
    problem && live.connected && h("p.bad", { key: "problem", role: "alert" }, `${heading}: ${problem.message}.`),
    view.draw(data, place),
  );
  view.drawn?.(data, place);
  if ((content === null || data !== null) && !performance.getEntriesByName("first-view").length) performance.mark("first-view");
}

/** @param {Error | null} problem */
function placeholder(problem) {
  /** @type {(tone: string, text: string) => unknown} */
  const line = (tone, text) => h("p", { key: "wait", class: tone }, text);
  if (importFailed) return line("bad", "This view could not be loaded from the node. Reload the page to try again.");
  if (live.status === null) return line("empty", live.problem ? `Cannot connect: ${live.problem}.` : "Connecting…");
  return problem ? line("bad", `${problem.message.replace(/\.$/, "")}.`) : line("empty", "Loading…");
}

function connection() {
  const waiting = live.heardAt === null ? state("connecting", "idle") : state("not connected", "bad");
  const connected = live.hasLeader ? state("live", "good") : state("no leader", "bad");
  return [live.connected ? connected : waiting, " ", h("b", null, live.nodeId ?? "")];
}

const leaderless = () =>
  h(
    "p",
    null,
    h("b", null, `${live.nodeId} has no leader, so the data below may be old.`),
    " Nothing can be changed through this node until it reaches a majority of the cluster again.",
  );

const onHold = () =>
  h(
    "p",
    null,
    h("b", null, "This cluster was restored from a backup, and is on hold."),
    " It only serves reads until an administrator runs ",
    h("code", null, "taskquorum cluster confirm-restore"),
    ".",
  );

/**
 * Draws the notice that the dashboard's node is unreachable, with the age of the data and links to the other nodes.
 * @param {number} heardAt
 */
function lost(heardAt) {
  /** @type {{nodeId: string, href: string}[]} */
  const others = elsewhere();
  const age = duration(Math.floor((Date.now() - heardAt) / 1000) * 1000);
  return [
    h(
      "p",
      { role: "status" },
      h("b", null, `${live.nodeId} ${live.refused ? `refused the connection: ${live.problem}` : "is not responding"}.`),
      " The dashboard keeps trying to reconnect. ",
      others.length > 0 && "You can also open this view on another node:",
    ),
    h(
      "p.tools",
      null,
      others.map((node) => h("a.button", { key: node.nodeId, href: node.href }, `${node.nodeId}, ${new URL(node.href).host}`)),
    ),
    h("p.muted", null, "The data below is ", h("b.num", null, age), " old."),
  ];
}

// ---- events --------------------------------------------------------------------------------------

onTokenWanted(async (/** @type {boolean} */ refused) => (await access()).askForToken(refused));
onNews((/** @type {Changes | null | undefined} */ changed) => {
  if (placeBound !== boundTenant()) {
    tenants.reload();
    open();
  } else if (changed !== undefined) {
    if (isAffected(changed)) content?.refresh();
    if (changed === null || changed.kinds.some((kind) => kind === "task" || kind === "budget")) inbox.refresh();
    if (changed === null || changed.kinds.includes("task")) tenants.refresh();
    refreshAlerts();
  }
  redrawAfterPause();
});
window.addEventListener("hashchange", open);
document.addEventListener("visibilitychange", () => {
  content?.refresh();
  inbox.refresh();
  if (tenants.data === null) tenants.refresh();
});
document.addEventListener("redraw", redraw);
document.addEventListener("reload", () => {
  content?.reload();
  inbox.reload();
  if (tenants.problem !== null) tenants.reload();
});
at("skip").onclick = (event) => {
  event.preventDefault();
  at("title").focus();
};
at("token").onclick = async () => (await access()).changeToken();
setInterval(() => live.connected || redrawAfterPause(), 1_000);
open();
follow();
tenants.refresh();
