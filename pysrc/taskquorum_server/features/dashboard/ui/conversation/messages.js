// @ts-check
// Draws the messages that people have seen in a chat. They come from users and models, so any field can have any type.

import { h } from "../dom.js";
import { state, taskState, value } from "../parts.js";

/** @typedef {Record<string, any>} Part */

const CALL_STATES = new Map([
  ["output-available", ["completed", "good"]],
  ["output-error", ["failed", "bad"]],
  ["output-denied", ["not approved", "wait"]],
]);

/** @param {unknown} given */
const textOf = (given) => (typeof given === "string" ? given : JSON.stringify(given ?? null));

/** @type {(summary: unknown, ...content: unknown[]) => Element} */
export const folded = (summary, ...content) => h("details.chat-fold", null, h("summary", null, summary), content);

/**
 * A turn whose reply has failed is `completed`, which would read as a success here.
 * @param {import("../run/steps.js").Task} task
 */
export function turnState(task) {
  /** @type {{code: string}[]} */
  const warnings = task.warnings ?? [];
  const hasFailed = task.status === "completed" && warnings.some(({ code }) => code === "reply_failed");
  return hasFailed ? state("reply failed", "bad") : taskState(task);
}

/** @param {Part} part */
function drawCall(part) {
  const [words, tone] = CALL_STATES.get(part.state) ?? ["unfinished", "busy"];
  const name = textOf(part.toolName ?? part.type.replace(/^tool-/, ""));
  const outcome = part.errorText ?? part.output ?? null;
  return folded([h("code", null, name), " ", state(words, tone)], value(part.input), outcome !== null && value(outcome));
}

/** @param {Part} part */
function drawPart(part) {
  if ("toolCallId" in part) return drawCall(part);
  switch (part.type) {
    case "text":
      return h("p.chat-text", { dir: "auto" }, textOf(part.text));
    case "reasoning":
      return folded("Reasoning", value(part.text));
    case "file":
      return h("p.muted", null, "File: ", h("bdi", null, textOf(part.filename ?? part.mediaType)));
    case "step-start":
      return null;
    default:
      return folded(part.type, value(part.data ?? part));
  }
}

/** @param {{role: unknown, parts: Part[], metadata?: any}} message */
export function drawMessage({ role, parts, metadata }) {
  const ended = metadata?.ended;
  return h(
    "div.chat-message",
    { class: role === "user" && "chat-user" },
    h("small.muted", null, textOf(role)),
    parts.map(drawPart),
    typeof ended === "string" && h("p", null, state(ended, ended === "stopped" ? "idle" : "bad")),
  );
}
