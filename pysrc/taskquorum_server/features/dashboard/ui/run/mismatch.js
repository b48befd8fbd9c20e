// @ts-check
// Explains a replay error at its step, with the differences between the recorded input and the input of the replay.

import { h } from "../dom.js";
import { isContainer, section } from "./values.js";

/** @import { Mismatch } from "./steps.js" */

const DIFFERENCES_MAX = 20;
/** The number of equal characters that are shown on each side of a change. */
const CONTEXT_LENGTH = 60;

/** @type {(before: any, after: any, path: string) => Generator<[string, unknown, unknown]>} */
function* differences(before, after, path) {
  if (isContainer(before) && isContainer(after) && Array.isArray(before) === Array.isArray(after)) {
    const [old, now] = [new Map(Object.entries(before)), new Map(Object.entries(after))];
    for (const name of new Set([...old.keys(), ...now.keys()])) {
      yield* differences(
        old.get(name),
        now.get(name),
        Array.isArray(before) ? `${path}[${name}]` : `${path}${path && "."}${name}`,
      );
    }
  } else if (JSON.stringify(before) !== JSON.stringify(after)) yield [path, before, after];
}

/** @param {[string, unknown, unknown]} difference */
function drawDifference([path, ...values]) {
  const [old, now] = values.map((value) => JSON.stringify(value)?.match(/[\p{L}\p{N}]{1,30}|./gsu) ?? ["(absent)"]);
  const shortest = Math.min(old.length, now.length);
  let [start, end] = [0, 0];
  while (start < shortest && old[start] === now[start]) start += 1;
  while (start + end < shortest && old.at(-1 - end) === now.at(-1 - end)) end += 1;
  const [head, tail] = [old.slice(0, start).join(""), old.slice(old.length - end).join("")];
  /** @type {(label: string, tag: string, words: string[]) => unknown} */
  const side = (label, tag, words) => [
    h("span.note", null, label),
    h(
      "code",
      null,
      head.length > CONTEXT_LENGTH ? `…${head.slice(-CONTEXT_LENGTH)}` : head,
      h(tag, null, words.slice(start, words.length - end).join("")),
      tail.length > CONTEXT_LENGTH ? `${tail.slice(0, CONTEXT_LENGTH)}…` : tail,
    ),
  ];
  return h("li", null, h("b.id", null, path), side("Recorded", "del", old), side("Replay", "ins", now));
}

/** @type {(mismatch: Mismatch, recorded: unknown) => unknown} */
export function drawMismatch({ code, message, isFatal, input }, recorded) {
  const hasBoth = recorded !== undefined && input !== undefined;
  const found = hasBoth ? [...differences(recorded, input, "")] : [];
  const hint = hasBoth
    ? "The recorded inputs are equal. The difference is in a value that is masked, shortened or not an argument."
    : "The values are shown only for steps whose inputs both attempts have recorded. Use record_inputs=True.";
  return section("Replay", [
    found.length > 0 && h("ul.run-value.run-differences", { tabindex: 0 }, found.slice(0, DIFFERENCES_MAX).map(drawDifference)),
    found.length > DIFFERENCES_MAX && h("p.note", null, `These are the first ${DIFFERENCES_MAX} of ${found.length} differences.`),
    h("p", { class: isFatal ? "run-error" : "why" }, h("b", null, code), " ", message && h("bdi", null, message)),
    found.length === 0 && code.endsWith("_changed") && h("p.note", null, hint),
  ]);
}
