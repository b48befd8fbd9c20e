// @ts-check
// Explains the patterns of the bars in the tree and in the lanes.

import { h } from "../dom.js";
import { LABELS } from "./periods.js";

/** @import { Axis } from "./axis.js" */
/** @import { Kind, Period } from "./periods.js" */

/** @param {Kind} kind */
export const swatch = (kind) => h("span.run-swatch", { "aria-hidden": "true" }, h("i.period", { "data-period": kind }));

/**
 * Lists the kinds of periods that occur.
 * @param {Period[]} periods
 * @param {Axis} axis
 */
export function drawLegend(periods, axis) {
  const occurring = new Set(periods.map((period) => period.kind));
  const kinds = /** @type {Kind[]} */ (Object.keys(LABELS)).filter((kind) => occurring.has(kind));
  return h(
    "ul.run-legend",
    { key: "legend", "aria-label": "Legend" },
    kinds.map((kind) => h("li", { key: kind }, swatch(kind), LABELS[kind])),
    axis.folds.length > 0 && h("li", { key: "folds" }, "Hatched periods are shortened."),
  );
}
