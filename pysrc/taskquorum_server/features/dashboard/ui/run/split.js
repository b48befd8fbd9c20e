// @ts-check
// Places the tree and the details side by side, with a divider that can be dragged or moved with the arrow keys.

import { h } from "../dom.js";
import { redraw } from "../route.js";

const STORED = "taskquorum.split";
const [PERCENT_MIN, PERCENT_DEFAULT, PERCENT_MAX] = [30, 54, 72];
/** @type {Record<string, number>} */
const KEY_PERCENT = { ArrowLeft: -4, ArrowRight: 4, Home: -100, End: 100 };

/** The tree's share of the width. */
let percent = Number(localStorage.getItem(STORED)) || PERCENT_DEFAULT;

/** @param {number} wanted */
function resize(wanted) {
  percent = Math.max(PERCENT_MIN, Math.min(PERCENT_MAX, wanted));
  localStorage.setItem(STORED, String(percent));
  redraw();
}

/** @param {PointerEvent & {target: Element}} event */
function onpointerdown(event) {
  event.preventDefault();
  event.target.setPointerCapture(event.pointerId);
}

/** @param {PointerEvent & {target: Element}} event */
function onpointermove({ target, pointerId, clientX }) {
  const area = target.parentElement?.getBoundingClientRect();
  if (area && target.hasPointerCapture(pointerId)) resize((100 * (clientX - area.left)) / area.width);
}

/** @param {KeyboardEvent} event */
function onkeydown(event) {
  if (!Object.hasOwn(KEY_PERCENT, event.key) || event.altKey || event.metaKey) return;
  event.preventDefault();
  resize(percent + KEY_PERCENT[event.key]);
}

/** @type {(tree: Element, details: Element) => Element} */
export function drawSplit(tree, details) {
  const divider = h("div.run-divider", {
    key: "divider",
    role: "separator",
    tabindex: 0,
    "aria-label": "Resize the details",
    "aria-orientation": "vertical",
    "aria-valuemin": PERCENT_MIN,
    "aria-valuemax": PERCENT_MAX,
    "aria-valuenow": Math.round(percent),
    onpointerdown,
    onpointermove,
    onkeydown,
  });
  return h("div.run", { key: "run", style: { "--split": `${percent}%` } }, tree, divider, details);
}
