// @ts-check
// Explains a replay error at its step, with the differences that the agent has found between the recorded input and the new one.

import { h } from "../dom.js";
import { section } from "./values.js";

/** @import { Mismatch } from "./steps.js" */

/** @param {string[]} difference */
function drawDifference([path, before, old, now, after]) {
  /** @type {(label: string, change: Element) => unknown} */
  const side = (label, change) => [h("span.note", null, label), h("code", null, before, change, after)];
  return h("li", null, h("b.id", null, path), side("Recorded", h("del", null, old)), side("Replay", h("ins", null, now)));
}

/** @param {Mismatch} mismatch */
function remark({ step, code, differences, has_more }) {
  if (has_more) return "There are more differences.";
  if (differences?.length || !code.endsWith("_changed") || !["step", "effect"].includes(step.kind)) return null;
  if (differences)
    return "The recorded inputs are equal. The difference is in a value that is masked, shortened or not an argument.";
  return `To see the values, both attempts need record_inputs=True.${step.notes?.input_key ? " A large input is compared when the function ends." : ""}`;
}

/** @param {Mismatch} mismatch */
export function drawMismatch(mismatch) {
  const { code, message, isFatal, differences = [] } = mismatch;
  return section("Replay", [
    differences.length > 0 && h("ul.run-value.run-differences", { tabindex: 0 }, differences.map(drawDifference)),
    remark(mismatch) && h("p.note", null, remark(mismatch)),
    h("p", { class: isFatal ? "run-error" : "why" }, h("b", null, code), " ", h("bdi", null, message)),
  ]);
}
