// @ts-check
// The search box and the page links of a list of named objects.

import { h } from "./dom.js";
import { here } from "./route.js";

/**
 * @param {string} label
 * @param {string} prefix
 */
export function prefixSearch(label, prefix = "") {
  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
    location.hash = here({ prefix: String(fields.get("prefix")) });
  }
  const input = { type: "search", name: "prefix", value: prefix, maxlength: 255, placeholder: "Name starts with…" };
  // `data-keep` stops a redraw from discarding what the user has typed.
  return h(
    "form.tools",
    { key: `search ${prefix}`, role: "search", "data-keep": true, onsubmit },
    h("input", { ...input, "aria-label": label }),
    h("button", { type: "submit" }, "Search"),
  );
}

/**
 * @param {string} label
 * @param {Record<string, string>} query
 * @param {string | null} next The cursor of the next page.
 */
export function pageLinks(label, query, next) {
  if (!query.cursor && !next) return null;
  return h(
    "nav.pages",
    { key: "pages", "aria-label": label },
    query.cursor && h("a", { href: here({ ...query, cursor: null }) }, "First"),
    next && h("a", { href: here({ ...query, cursor: next }) }, "Next"),
  );
}
