// Elements made by calls, and changed in place: a view draws itself whole from its data, and `morph` makes of the
// page what was drawn. What the reader has focused, typed, opened or selected stays as it is.
//
// Texts only ever become text nodes and attribute values, so nothing that a user wrote can turn into markup.

import { blocksOf, WHOLE_LENGTH_MAX } from "./long_text.js";

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "g", "path", "line", "rect", "circle", "text", "title"]);
const HANDLERS = [
  "onclick", "onchange", "oninput", "onsubmit", "onkeydown", "onscroll", "ontoggle", "onwheel",
  "onpointerdown", "onpointermove", "onpointerup", "onpointerleave",
];

/**
 * An element: `h("td.num", {title: "…"}, "text", other)`. `key` names it among its siblings; null and false are left out.
 * `svg:a` is a link inside a drawing. `style` is an object, because the page's security policy forbids style attributes.
 */
export function h(name, given, ...children) {
  const [tag, ...classes] = name.split(".");
  const drawn = SVG_TAGS.has(tag) || tag.startsWith("svg:");
  const element = drawn ? document.createElementNS(SVG, tag.replace("svg:", "")) : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [key, value] of Object.entries(given ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (key.startsWith("on")) element[key] = value;
    else if (key === "key") element.setAttribute("data-key", value);
    else if (key === "style") for (const [name, one] of Object.entries(value)) element.style.setProperty(name, one);
    else if (key === "class") element.classList.add(...String(value).split(" ").filter(Boolean));
    else element.setAttribute(key, value === true ? "" : value);
  }
  append(element, children);
  return element;
}

function append(element, children) {
  for (const child of children) {
    if (Array.isArray(child)) append(element, child);
    else if (needsBlocks(element, child)) append(element, blocksOf(child).map((block) => h("span.text-block", null, block)));
    else if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

// A text area and a drawing cannot contain blocks.
const needsBlocks = (parent, child) =>
  typeof child === "string" && child.length > WHOLE_LENGTH_MAX && parent.nodeName !== "TEXTAREA" && parent.namespaceURI !== SVG;

const keyOf = (node) => (node.nodeType === 1 ? node.getAttribute("data-key") : null);

/** Makes `old` what `next` is, with as few changes as its keys allow. `next` is used up. `data-keep` exempts an element. */
export function morph(old, next) {
  if (old.nodeType !== next.nodeType || old.nodeName !== next.nodeName || keyOf(old) !== keyOf(next)) {
    old.replaceWith(next);
    return;
  }
  if (old.nodeType !== 1) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  if (old.hasAttribute("data-keep") && next.hasAttribute("data-keep")) return;
  attributes(old, next);
  for (const name of HANDLERS) if (old[name] !== next[name]) old[name] = next[name];
  const given = next.value;
  children(old, next);
  // A field's attribute no longer counts once somebody has typed, nor do a select's options once one was chosen.
  const typing = old.nodeName === "INPUT" && old === document.activeElement;
  if (["INPUT", "SELECT"].includes(old.nodeName) && !typing && old.value !== given) old.value = given;
}

function attributes(old, next) {
  const kept = (name) => name === "open"; // Whether a detail is open is the reader's.
  for (const { name } of [...old.attributes]) if (!next.hasAttribute(name) && !kept(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) === value || kept(name)) continue;
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
}

function children(old, next) {
  const wanted = new Set([...next.childNodes].map(keyOf));
  const known = new Map();
  for (const child of [...old.childNodes]) {
    const key = keyOf(child);
    if (key === null) continue;
    if (wanted.has(key)) known.set(key, child);
    else child.remove();
  }
  let at = old.firstChild;
  for (const child of [...next.childNodes]) {
    const same = keyOf(child) === null ? (at !== null && keyOf(at) === null ? at : null) : known.get(keyOf(child));
    if (!same) {
      old.insertBefore(child, at);
    } else {
      if (same === at) at = at.nextSibling;
      else old.insertBefore(same, at);
      morph(same, child);
    }
  }
  while (at !== null) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

const followed = (place) => [...place.querySelectorAll("[data-follow]")];
const SCROLLED_PX = 4;

/**
 * `morph` for the children of a place on the page; the focus stays where it was, also in a row that moved. What has the attribute
 * `data-follow` stays at its end while it grows, unless the reader has scrolled up.
 */
export function show(place, ...drawn) {
  const focused = document.activeElement;
  const read = new Set(followed(place).filter((one) => one.scrollHeight - one.clientHeight - one.scrollTop > SCROLLED_PX));
  const next = place.cloneNode(false);
  append(next, drawn);
  children(place, next);
  for (const one of followed(place)) if (!read.has(one)) one.scrollTop = one.scrollHeight;
  if (focused !== document.activeElement && focused?.isConnected && place.contains(focused)) {
    focused.focus({ preventScroll: true });
  }
}
