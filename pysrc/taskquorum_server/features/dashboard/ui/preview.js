// @ts-check
// The part of a dialog that shows what an action will do. The node applies the action only if that is still so.

import { Problem } from "./api.js";
import { h, show } from "./dom.js";
import { number } from "./format.js";
import { namedTask } from "./parts.js";

/** @typedef {Record<string, any> & {preview: string | null}} Preview */

/** @type {Record<string, string>} */
const CHANGES = {
  cancelled: "is cancelled, together with its children",
  failed: "fails",
  skipped: "is skipped",
  interrupted: "is interrupted, and waits to run again",
  loses_claims: "loses its claims, and waits for them again",
};

/**
 * @param {Preview} first
 * @param {() => Promise<Preview>} load
 * @param {(preview: Preview) => unknown} draw
 */
export function livePreview(first, load, draw) {
  const element = h("div.preview", { "aria-live": "polite" }, draw(first));
  let mark = first.preview;
  let loads = 0;

  async function refresh() {
    const own = ++loads;
    const loaded = await load().catch((/** @type {Error} */ error) => error);
    if (own !== loads) return;
    if (loaded instanceof Error) return show(element, h("p.bad", null, loaded.message));
    mark = loaded.preview;
    show(element, draw(loaded));
  }

  /**
   * Sends the action with the mark of the preview that is on the screen.
   * @template T
   * @param {(mark: string | null) => Promise<T>} send
   */
  async function confirm(send) {
    try {
      return await send(mark);
    } catch (error) {
      if (!(error instanceof Problem) || error.document.field !== "/preview") throw error;
      await refresh();
      throw new Error(
        "Nothing was changed, because the situation is no longer the same. Check the new preview and confirm again.",
      );
    }
  }

  return { element, refresh, confirm };
}

/**
 * Lists the tasks that an action changes.
 * @param {Preview} preview
 * @param {string} none The text for an action that changes no task.
 */
export function drawAffected({ affected, affected_count: count }, none) {
  if (count === 0) return h("p", null, none);
  /** @param {Record<string, any>} task */
  const item = (task) =>
    h("li", { key: task.task_id }, namedTask(task), ` (${task.status.replace("_", " ")}) ${CHANGES[task.change]}.`);
  return h(
    "ul.affected",
    { "aria-label": "Affected tasks", tabindex: 0 },
    affected.map(item),
    count > affected.length && h("li", null, `${number(count - affected.length)} more tasks are affected.`),
  );
}
