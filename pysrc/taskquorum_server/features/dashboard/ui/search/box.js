// @ts-check
// The search box. Its text is the URL's query, written as words and filters such as `invoice status:failed since:1h`.

import { say } from "../actions.js";
import { h } from "../dom.js";
import { button } from "../parts.js";
import { periodMs, STATUSES, searchHref } from "./filter.js";

/** @import { Query } from "./filter.js" */

/** For each prefix, its parameter in the URL, the text that the menu inserts after it, and its explanation. */
const FILTERS = new Map([
  ["status", ["status", "failed", `One or more, as in failed,parked: ${STATUSES.join(", ")}`]],
  ["since", ["since", "1h", "Submitted within 15m, 1h, 7d and so on"]],
  ["has", ["has_warnings", "warnings", "Tasks that have warnings"]],
  ["type", ["task_type", "", "The exact task type"]],
  ["name", ["name", "", 'A part of the name. Put "several words" in quotes.']],
  ["label", ["label", "", "A label, as key=value"]],
  ["error", ["error_code", "", "The exact error code"]],
  ["warning", ["warning", "", "The exact code of a warning"]],
  ["message", ["error_message", "", "The exact error message"]],
  ["budget", ["budget", "", "A budget, including the budgets below it"]],
  ["session", ["session", "", "The turns of a session"]],
  ["id", ["id", "", "The start or end of an id"]],
  ["parent", ["parent", "", "The whole id of the parent"]],
  ["after", ["created_after", "", "A local date, such as 2026-05-31 or 2026-05-31T14:00"]],
  ["before", ["created_before", "", "A local date"]],
]);
const TERM = new RegExp(String.raw`(?:(${[...FILTERS.keys()].join("|")}):\s*|(?=\S))((?:"(?:[^"\\]|\\.)*"|\S)*)`, "gi");

/** @param {string} text */
const quoted = (text) =>
  /[\s"“”]/.test(text) ? JSON.stringify(text).replace(/[“”]/g, (mark) => `\\u${mark.charCodeAt(0).toString(16)}`) : text;

/** @param {string} text */
const unquoted = (text) =>
  text.replace(/"(?:[^"\\]|\\.)*"/g, (part) => {
    try {
      return JSON.parse(part);
    } catch {
      return part.slice(1, -1);
    }
  });

/** @param {Query} query */
function textOf(query) {
  const filters = [...FILTERS].map(([prefix, [name]]) => query[name] && `${prefix}:${quoted(shown(name, query[name]))}`);
  const words =
    query.text && /[:"“”]|\s\s|^\s|\s$/.test(query.text)
      ? quoted(query.text).replace(/^[^"].*/, (word) => JSON.stringify(word))
      : query.text;
  return [words, ...filters].filter(Boolean).join(" ");
}

/** @type {(name: string, value: string) => string} */
function shown(name, value) {
  if (name === "has_warnings") return "warnings";
  const time = new Date(name.startsWith("created_") ? value : Number.NaN);
  if (Number.isNaN(time.getTime())) return value;
  return new Date(time.getTime() - time.getTimezoneOffset() * 60_000).toISOString().replace(/((T00:00)?:00)?\.000Z$|Z$/, "");
}

/**
 * Throws instead of ignoring a part of the text, because a wider search could lead to cancelling the wrong tasks.
 * @param {string} text
 */
function parse(text) {
  /** @type {Query} */
  const query = Object.fromEntries([...FILTERS.values()].map(([name]) => [name, ""]));
  const words = [];
  for (const [, typed = "", written] of text.replace(/[“”]/g, '"').matchAll(TERM)) {
    const [prefix, value] = [typed.toLowerCase(), unquoted(written)];
    const name = FILTERS.get(prefix)?.[0];
    const [, unknown] = /^([a-z_]+):/i.exec(name ? "" : written) ?? [];
    if (unknown) throw new Error(`${unknown}: is not a filter. Choose one from the menu, or put the text in quotes.`);
    if (!name) words.push(value);
    else if (!value) throw new Error(`Enter a value after ${prefix}:`);
    else if (query[name]) throw new Error(`Use ${prefix}: only once.`);
    else query[name] = checked(prefix, value);
  }
  if (query.since && query.created_after) throw new Error("Use either since: or after:");
  return { ...query, text: words.join(" ") };
}

/** @type {(prefix: string, value: string) => string} */
function checked(prefix, value) {
  if (prefix === "since" && periodMs(value) === null) throw new Error(`since: takes an age such as 15m, 1h or 7d, got ${value}.`);
  if (prefix === "has" && value !== "warnings") throw new Error(`has: takes only "warnings", got ${value}.`);
  if (prefix === "has") return "true";
  if (prefix === "status" && /^awaiting/i.test(value))
    throw new Error("Use status:input_required, which also finds tasks with a question.");
  if (prefix === "status") return value.toLowerCase().replaceAll(" ", "_");
  if (prefix !== "after" && prefix !== "before") return value;
  // JavaScript reads a date without a time as UTC, and February 30 as a day in March.
  const [day, time] = [value.slice(0, 10), new Date(value.length === 10 ? `${value}T00:00` : value).toJSON()];
  if (!time || new Date(day).toJSON()?.slice(0, 10) !== day)
    throw new Error(`${prefix}: takes a date such as 2026-05-31 or 2026-05-31T14:00, got ${value}.`);
  return time;
}

const input = () => /** @type {HTMLInputElement} */ (document.querySelector(".search input"));

/** @type {(prefix: string, value: string) => void} */
function insert(prefix, value) {
  document.querySelector(".search details")?.removeAttribute("open");
  const others = input().value.replace(TERM, (term, typed) => (typed?.toLowerCase() === prefix ? "" : term));
  input().value = `${others.trim()} ${prefix}:${value}`.trimStart();
  input().setCustomValidity("");
  input().focus();
  if (value) input().form?.requestSubmit();
}

/** @param {Query} query */
export function drawBox(query) {
  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    try {
      const wanted = parse(input().value);
      input().value = textOf(wanted);
      location.hash = searchHref(query, wanted);
    } catch (error) {
      input().setCustomValidity(/** @type {Error} */ (error).message);
      input().reportValidity();
    }
  }
  const menu = [...FILTERS].map(([prefix, [, value, explanation]]) =>
    h(
      "li",
      null,
      button([h("code", null, `${prefix}:${value}`), h("span.muted", null, explanation)], () => insert(prefix, value)),
    ),
  );
  return h(
    "form.search",
    { key: "search", role: "search", onsubmit },
    h("input", {
      type: "search",
      "data-keep": true,
      "aria-label": "Search tasks",
      placeholder: "Name, type or id, or status:failed",
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      oninput: () => input().setCustomValidity(""),
    }),
    h("details", null, h("summary.button", null, "Filters"), h("ul", null, menu)),
  );
}

/**
 * Runs an action on the matching tasks. If the box has other text than the search shown, it searches for that text instead.
 * @param {() => unknown} action
 */
export function whenSearched(action) {
  if (input().value === input().defaultValue) return action();
  input().form?.requestSubmit();
  say("The search has changed. Check its results, and then choose the action again.");
}

/**
 * Puts a new search from the URL into the box. Until the URL changes, the box keeps what the user has typed.
 * @param {Query} query
 */
export function fillBox(query) {
  const [box, text] = [input(), textOf(query)];
  if (box.defaultValue === text) return;
  box.defaultValue = text;
  box.value = text;
  box.setCustomValidity("");
}
