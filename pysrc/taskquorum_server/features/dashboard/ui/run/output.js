// @ts-check
// Follows the streamed output of tasks. A browser opens only six connections to a node, so few tasks are followed at a time.

import { request } from "../api.js";
import { h } from "../dom.js";
import { redraw } from "../route.js";
import { HELD } from "./store.js";

/** @import { Task } from "./steps.js" */
/** @typedef {{type: string, step: string, attempt: number, text: string, part?: any}} Piece */

const CHARACTERS_MAX = 500_000;
const PIECES_MAX = 500;
const RECONNECT_MS = 1_000;

class Output {
  /** @type {Piece[]} */
  pieces = [];
  /** @type {AbortController | null} */
  #reading = null;
  #after = "";
  #retryAt = 0;
  /** The revision of the task up to which its output was read. */
  #revision = -1;

  /**
   * Reads while an agent holds the task. Output of a waiting or finished task is read once, which frees the connection.
   * @param {Task} task
   */
  follow(task) {
    const isHeld = HELD.has(task.status);
    this.task = task;
    if (this.#reading || performance.now() < this.#retryAt || task.attempts === 0) return;
    if (isHeld || this.#revision !== task.revision) this.#read(task);
  }

  stop() {
    this.#reading?.abort();
  }

  /** @param {Task} task */
  async #read(task) {
    this.#reading = new AbortController();
    try {
      const response = await request("GET", `/tasks/${task.id}/follow`, {
        query: { after: this.#after },
        signal: this.#reading.signal,
      });
      const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
      let rest = "";
      for (let part = await reader.read(); !part.done; part = await reader.read()) {
        const messages = (rest + part.value).split("\n\n");
        rest = messages.pop() ?? "";
        const types = messages.map((message) => this.#take(message));
        redraw();
        if (types.includes("end") || (types.includes("waiting") && !HELD.has(this.task?.status))) {
          this.#revision = task.revision;
          break;
        }
      }
    } catch {
      // The next draw reconnects. The dashboard's frame reports a node that is not responding.
    }
    this.stop();
    [this.#reading, this.#retryAt] = [null, performance.now() + RECONNECT_MS];
  }

  /**
   * Applies a server-sent event, and returns its type.
   * @param {string} message
   */
  #take(message) {
    const data = /^data: ([^\n]*)/m.exec(message)?.[1];
    const { type, step = "", attempt, text, kind, value } = data ? JSON.parse(data) : /** @type {any} */ ({});
    // A retry continues the stream after its end, so the position before the end is kept.
    if (type !== "end") this.#after = /^id: (.*)/m.exec(message)?.[1] ?? this.#after;
    if (type === "discard") this.pieces = this.pieces.filter((piece) => piece.step !== step);
    if (type === "custom") {
      const part = kind === "ui" ? value : undefined;
      this.pieces.push({ type, step, attempt, text: `${kind}: ${JSON.stringify(value)}`, part });
    }
    if (type === "gap" && this.pieces.at(-1)?.type !== "gap") this.pieces.push({ type, step, attempt, text: "" });
    if (type === "text") {
      // The text of steps that run in parallel is kept apart.
      const last = step ? this.pieces.findLast((piece) => piece.step === step) : this.pieces.at(-1);
      if (last?.type === "text" && last.step === step) last.text += text;
      else this.pieces.push({ type, step, attempt, text });
    }
    this.#trim();
    return type;
  }

  #trim() {
    let excess = this.pieces.reduce((size, piece) => size + piece.text.length, -CHARACTERS_MAX);
    if (excess <= 0 && this.pieces.length <= PIECES_MAX) return;
    this.pieces = this.pieces.slice(1 - PIECES_MAX).filter((piece) => {
      const cut = Math.max(0, Math.min(excess, piece.text.length));
      [piece.text, excess] = [piece.text.slice(cut), excess - cut];
      return piece.text;
    });
    this.pieces.unshift({ type: "gap", step: "", attempt: 0, text: "" });
  }
}

/** @type {Map<string, Output>} */
const outputs = new Map();

/**
 * Follows exactly these tasks. A hidden tab follows none, and continues later.
 * @param {Task[]} tasks
 */
export function followOnly(tasks) {
  for (const [id, output] of outputs) {
    if (tasks.some((task) => task.id === id)) continue;
    output.stop();
    outputs.delete(id);
  }
  for (const task of document.hidden ? [] : tasks) {
    const output = outputs.get(task.id) ?? new Output();
    outputs.set(task.id, output);
    output.follow(task);
  }
}

document.addEventListener("visibilitychange", () => {
  if (document.hidden) for (const output of outputs.values()) output.stop();
});

/**
 * Returns the labels of the steps that have emitted something in the task's current attempt.
 * @param {Task} task
 */
export function emittingSteps(task) {
  const pieces = HELD.has(task.status) ? (outputs.get(task.id)?.pieces ?? []) : [];
  return [...new Set(pieces.filter((piece) => piece.step && piece.attempt === task.attempts).map((piece) => piece.step))];
}

/**
 * Returns a task's text and tool calls so far, as the parts of a chat message.
 * @param {Task} task
 */
export function streamedParts(task) {
  /** @type {Map<unknown, Record<string, any>>} */
  const parts = new Map();
  for (const piece of outputs.get(task.id)?.pieces ?? []) {
    const { type, text, part } = piece;
    if (type === "text") parts.set(piece, { type, text });
    else if (part?.toolCallId && typeof part.type === "string") parts.set(part.toolCallId, part);
  }
  return [...parts.values()];
}

/**
 * Draws the output of a task or of one of its steps. Returns null if there is none.
 * @param {Task} task
 * @param {string | null} step
 */
export function drawOutput(task, step) {
  const pieces = (outputs.get(task.id)?.pieces ?? []).filter((piece) => step === null || piece.step === step);
  if (pieces.every((piece) => piece.type === "gap")) return null;
  return h(
    "div.run-output",
    { tabindex: 0, role: "log", "aria-live": "off", "aria-label": "Output", "data-follow": HELD.has(task.status) },
    pieces.map((piece, index) => [
      step === null && piece.step && piece.step !== pieces[index - 1]?.step && h("small.muted", null, h("bdi", null, piece.step)),
      piece.type === "gap"
        ? h("p.muted", null, "Some output is missing here.")
        : h(piece.type === "custom" ? "code" : "p", { dir: "auto" }, piece.text),
    ]),
  );
}
