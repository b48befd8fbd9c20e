// @ts-check
// Loads the parts of a view that most visits do not need.

import { say } from "./actions.js";
import { redraw } from "./route.js";

const complain = () => say("A part of the page could not be loaded from the node. Reload the page to try again.", true);

/**
 * Returns an action that loads its module first.
 * @template {unknown[]} Given
 * @param {() => Promise<(...given: Given) => unknown>} load
 * @returns {(...given: Given) => Promise<unknown>}
 */
export const actionOnDemand =
  (load) =>
  (...given) =>
    load().then((action) => action(...given), complain);

/**
 * Returns a drawing function that gives null until its module is loaded, and then has the view drawn again.
 * @template {unknown[]} Given
 * @template Drawn
 * @param {() => Promise<(...given: Given) => Drawn>} load
 * @returns {(...given: Given) => Drawn | null}
 */
export function drawingOnDemand(load) {
  /** @type {((...given: Given) => Drawn) | null} */
  let draw = null;
  let isRequested = false;
  return (...given) => {
    if (!isRequested) {
      isRequested = true;
      load().then((loaded) => {
        draw = loaded;
        redraw();
      }, complain);
    }
    return draw?.(...given) ?? null;
  };
}
