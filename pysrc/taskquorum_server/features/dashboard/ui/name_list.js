// @ts-check
// The search box and the page links of a list of named objects.

import { h } from "./dom.js";
import { here } from "./route.js";

/**
 * @param {string} label
 * @param {string} prefix
 */
export function prefixSearch(label, prefix = "", placeholder = "Name starts with…") {
  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
    location.hash = here({ prefix: String(fields.get("prefix")) });
  }
  const input = { type: "search", name: "prefix", value: prefix, maxlength: 255, placeholder };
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
 * @param {string} name The cursor's parameter in the URL.
 */
export function pageLinks(label, query, next, name = "cursor") {
  if (!query[name] && !next) return null;
  return h(
    "nav.pages",
    { key: "pages", "aria-label": label },
    query[name] && h("a", { href: here({ ...query, [name]: null }) }, "First"),
    next && h("a", { href: here({ ...query, [name]: next }) }, "Next"),
  );
}
