// Sends an attempt's output to the leader, and sends it again to a new leader. Output is not durable, so it never fails a task.

import { sleep } from "../link.ts";
import type { Identity } from "../replay/journal.ts";
import type * as wire from "../wire.ts";

const KEPT_BYTES_MAX = 1 << 20;
const WRITE_BYTES_MAX = 128 << 10;
const WRITE_ITEMS_MAX = 500;
const PIECE_CHARACTERS_MAX = 16 << 10;
const BATCH_MS = 20;
/**
 * Interval between the empty writes that the agent sends while a task's output pauses. Each response says how much output the
 * leader has, so the agent can resend what a new leader lacks.
 */
const RESEND_MS = 2_000;
const CLOSE_MS = 3_000;

export type Write = Omit<wire.OutputWrite, "task_id" | "epoch">;
/** A piece of output, which is text or an event. `offset` counts the bytes before it, and `count` the events before it. */
type Piece = { step: string; run: number; offset: number; count: number; bytes: number } & (
  | { text: string }
  | { type: "custom" | "discard"; data: string }
);

export class Output {
  /** A prefix for step names that changes with each `ctx.restart`, so that steps before and after it do not share output. */
  prefix = "";
  readonly #post: (write: Write, size: number) => Promise<wire.OutputWritten>;
  readonly #signal: AbortSignal;
  /**
   * The output state of each step. `run` is the offset at which its current execution began to emit. `half` is the first half of
   * a surrogate pair, which is held back until the second half is emitted.
   */
  readonly #runs = new Map<string, { run: number; half: string }>();
  #pieces: Piece[] = [];
  #keptBytes = 0;
  #end = { offset: 0, count: 0 };
  #sent = { offset: 0, count: 0 };
  #isClosed = false;
  #sending: Promise<void> | undefined;
  #resend: NodeJS.Timeout | undefined;

  constructor(post: (write: Write, size: number) => Promise<wire.OutputWritten>, signal: AbortSignal) {
    this.#post = post;
    this.#signal = signal;
  }

  text(given: string, step?: Identity): void {
    const [label, state] = this.#source(step);
    for (let at = 0; at < given.length; at += PIECE_CHARACTERS_MAX) {
      const joined = state.half + given.slice(at, at + PIECE_CHARACTERS_MAX);
      state.half = /[\ud800-\udbff]$/.test(joined) ? joined.slice(-1) : "";
      const text = joined.slice(0, joined.length - state.half.length).toWellFormed();
      if (text !== "") this.#add({ step: label, run: state.run, ...this.#end, bytes: Buffer.byteLength(text), text });
    }
  }

  event(type: "custom" | "discard", data: string, step?: Identity): void {
    const [label, { run }] = this.#source(step);
    this.#add({ step: label, run, ...this.#end, bytes: Buffer.byteLength(data), type, data });
  }

  /** Discards the output that `step` has emitted so far. Without `step`, discards the output emitted outside steps. */
  discard(step?: Identity): void {
    this.event("discard", "{}", step);
    this.#runs.delete(this.#source(step)[0]);
  }

  /** Sends the remaining output, and waits at most `CLOSE_MS` for it to arrive. */
  async close(): Promise<void> {
    const hasOutput = this.#pieces.length > 0 && !this.#isClosed;
    this.#isClosed = true;
    clearTimeout(this.#resend);
    if (!hasOutput) return;
    const patience = new AbortController();
    const sending = (this.#sending ?? Promise.resolve()).then(() => this.#send(0));
    await Promise.race([sending, sleep(CLOSE_MS, patience.signal).catch(() => {})]);
    patience.abort();
  }

  #source(step: Identity | undefined): [string, { run: number; half: string }] {
    const label = step ? `${this.prefix}${step.key && `${step.key}/`}${step.name}${step.n ? `#${step.n + 1}` : ""}` : "";
    const state = this.#runs.getOrInsert(label, { run: step ? this.#end.offset : 0, half: "" });
    return [label, state];
  }

  #add(piece: Piece): void {
    if (this.#isClosed) return;
    this.#pieces.push(piece);
    this.#end = "text" in piece ? { ...this.#end, offset: piece.offset + piece.bytes } : { ...this.#end, count: piece.count + 1 };
    this.#keptBytes += piece.bytes + 64;
    if (this.#keptBytes > 2 * KEPT_BYTES_MAX) {
      const oldest = this.#pieces.findIndex(({ bytes }) => {
        this.#keptBytes -= bytes + 64;
        return this.#keptBytes <= KEPT_BYTES_MAX;
      });
      this.#pieces = this.#pieces.slice(oldest + 1);
    }
    this.#sendSoon();
  }

  #sendSoon(): void {
    clearTimeout(this.#resend);
    this.#sending ??= this.#send(BATCH_MS).then(() => {
      this.#sending = undefined;
      if (!this.#isClosed && !this.#signal.aborted) this.#resend = setTimeout(() => this.#sendSoon(), RESEND_MS).unref();
    });
  }

  async #send(pauseMs: number): Promise<void> {
    try {
      do {
        if (pauseMs > 0 && !this.#isClosed) await sleep(pauseMs, this.#signal);
        const [write, size] = this.#nextWrite();
        const { status, offset = 0, event_count = 0, retry_after_ms = 0 } = await this.#post(write, size);
        if (status === "stale_epoch") return;
        if (status === "deferred") await sleep(retry_after_ms, this.#signal);
        else this.#sent = { offset, count: event_count };
      } while (this.#sent.offset < this.#end.offset || this.#sent.count < this.#end.count);
    } catch {
      // Output must never fail a task. Clients that follow the task may miss this part.
    }
  }

  #nextWrite(): [Write, number] {
    const { offset, count } = this.#sent;
    const from =
      this.#pieces.findLastIndex(
        (piece) =>
          ("text" in piece ? piece.offset < offset : piece.count < count) && piece.offset <= offset && piece.count <= count,
      ) + 1;
    let size = 0;
    const pieces = this.#pieces.slice(from, from + WRITE_ITEMS_MAX).filter(({ bytes }, at) => {
      size += bytes;
      return at === 0 || size <= WRITE_BYTES_MAX;
    });
    const [first = this.#end, oldest = this.#end] = [pieces[0], this.#pieces[0]];
    const texts = pieces.filter((piece) => "text" in piece);
    const changes = texts.filter(({ step, run }, at) => step !== texts[at - 1]?.step || run !== texts[at - 1]?.run);
    const write = {
      ...{ offset: first.offset, oldest: oldest.offset, size: this.#end.offset, last: this.#isClosed },
      ...{ first_event: first.count, oldest_event: oldest.count, event_count: this.#end.count },
      text: texts.map(({ text }) => text).join(""),
      spans: changes.map(({ offset, step, run }) => ({ offset, step, run })),
      events: pieces
        .filter((piece) => "type" in piece)
        .map(({ type, offset, data, step, run }) => ({ type, offset, data, step, run })),
    };
    return [write, Math.min(size, WRITE_BYTES_MAX) + 200 * pieces.length];
  }
}
