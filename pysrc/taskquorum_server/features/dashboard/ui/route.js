// @ts-check
// The user's place in the dashboard. The URL has the form `#/view/id?filter=value`, so every view can be linked to.

/** @typedef {{view: string, id: string | null, query: Record<string, string>}} Place */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */

const TENANT = "taskquorum.tenant";

/**
 * Parses the current URL.
 * @returns {Place}
 */
export function route() {
  const [path, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  const [view, ...id] = path.split("/");
  return {
    view: view || "tasks",
    id: decoded(id.join("/")) || null,
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
}

/**
 * A URL that was cut off or typed by hand may contain a stray percent sign. Such text is used as it is.
 * @param {string} text
 */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/**
 * Returns the URL of a view in the current tenant, unless the query names another. Empty filters are left out.
 * @param {string} view
 * @param {Query} query
 */
export function href(view, query = {}) {
  const given = new URLSearchParams(Object.entries(query).flatMap(([name, value]) => (value ? [[name, String(value)]] : [])));
  if (!given.has("tenant")) given.set("tenant", tenant());
  return `#/${view}?${given}`;
}

/**
 * Returns the current URL with another query.
 * @param {Query} query
 */
export function here(query) {
  const { view, id } = route();
  return href(id === null ? view : `${view}/${encodeURIComponent(id)}`, query);
}

/**
 * Replaces the query of the current URL without adding an entry to the browser's history.
 * @param {Query} query
 */
export const replaceQuery = (query) => location.replace(here(query));

/** Draws the current view again from the data that it has. */
export const redraw = () => document.dispatchEvent(new Event("redraw"));

/** Loads the current view's data again. */
export const reload = () => document.dispatchEvent(new Event("reload"));

/** @type {string | null} */
let bound = null;

/** Returns the only tenant that the token may see, or null if it may see all tenants. */
export const boundTenant = () => bound;

/** @param {string | null} name */
export function bindTenant(name) {
  bound = name;
}

/** Returns the tenant that the user has selected. A link can select one with `?tenant=`. */
export const wantedTenant = () => route().query.tenant || (sessionStorage.getItem(TENANT) ?? "default");

/** Returns the tenant whose data is shown. */
export const tenant = () => bound ?? (wantedTenant() === "*" ? "default" : wantedTenant());

/** @param {string} name */
export function setTenant(name) {
  sessionStorage.setItem(TENANT, name.trim() || "default");
}
