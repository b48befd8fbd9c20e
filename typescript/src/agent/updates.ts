// Sends an attempt's log lines and progress to the cluster, in order and in batches.
//
// Only one update is in flight at a time, because the cluster ignores an update that a later one has overtaken.

import { cut } from "../replay/error-parts.ts";
import type * as wire from "../wire.ts";

/** The maximum number of lines that wait to be sent. The oldest are dropped, because the cluster keeps only the newest anyway. */
const LINES_MAX = 128;
const CHARACTERS_MAX = 4_096;
const LINES_PER_REQUEST = 32;
/** The time for which progress is collected before its latest value is sent. */
const PROGRESS_INTERVAL_MS = 200;

export type LogLevel = "debug" | "info" | "warning" | "error";
export type Progress = { progress: number; message?: string };
export type Update = Partial<Progress> & { log: wire.LogLine[] };
type Send = (update: Update) => Promise<unknown>;

export class Updates {
  readonly #send: Send;
  readonly #signal: AbortSignal;
  readonly #lines: wire.LogLine[] = [];
  #progress: Progress | undefined;
  #isProgressDue = false;
  #isClosed = false;
  #timer: NodeJS.Timeout | undefined;
  #sending: Promise<void> | undefined;

  /** No progress is sent after `signal` has aborted. */
  constructor(send: Send, signal: AbortSignal) {
    this.#send = send;
    this.#signal = signal;
  }

  /** The latest progress, whether or not it has been sent. */
  get progress(): Progress | undefined {
    return this.#progress;
  }

  log(text: string, level: LogLevel): void {
    if (this.#lines.length === LINES_MAX) this.#lines.shift();
    this.#lines.push({ t: new Date().toISOString(), level, text: cut(text, CHARACTERS_MAX) });
    this.#sending ??= this.#sendAll();
  }

  /** Replaces any progress that has not been sent. Without a message, the previous message stays. */
  setProgress({ progress, message }: Progress): void {
    if (this.#isClosed) return;
    this.#progress = { progress, message: message ? cut(message, CHARACTERS_MAX) : this.#progress?.message };
    this.#timer ??= setTimeout(() => this.#sendProgress(), PROGRESS_INTERVAL_MS).unref();
  }

  /**
   * Resolves when every line and the latest progress have been sent or rejected. Later progress is ignored, so that a timer that
   * keeps reporting cannot delay the end of the attempt.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#timer !== undefined) this.#sendProgress();
    await this.#sending;
  }

  #sendProgress(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#signal.aborted) return;
    this.#isProgressDue = true;
    this.#sending ??= this.#sendAll();
  }

  async #sendAll(): Promise<void> {
    while (this.#lines.length > 0 || this.#isProgressDue) {
      const log = this.#lines.splice(0, LINES_PER_REQUEST);
      const progress = this.#isProgressDue ? this.#progress : undefined;
      this.#isProgressDue = false;
      // A lost update must not fail the task.
      await this.#send({ log, ...progress }).catch(() => {});
    }
    this.#sending = undefined;
  }
}
