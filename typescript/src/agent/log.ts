// Sends the lines of an attempt's log to the cluster, in order and in batches.

import { cut } from "../replay/error-parts.ts";
import type * as wire from "../wire.ts";

/** The maximum number of lines that wait to be sent. The oldest are dropped, because the cluster keeps only the newest anyway. */
const LINES_MAX = 128;
const CHARACTERS_MAX = 4_096;
const LINES_PER_REQUEST = 32;

export type LogLevel = "debug" | "info" | "warning" | "error";
type Send = (log: wire.LogLine[]) => Promise<unknown>;

export class Log {
  readonly #send: Send;
  readonly #lines: wire.LogLine[] = [];
  #sending: Promise<void> | undefined;

  constructor(send: Send) {
    this.#send = send;
  }

  add(text: string, level: LogLevel): void {
    if (this.#lines.length === LINES_MAX) this.#lines.shift();
    this.#lines.push({ t: new Date().toISOString(), level, text: cut(text, CHARACTERS_MAX) });
    this.#sending ??= this.#sendAll();
  }

  /** Resolves when every line has been sent or rejected. */
  async flush(): Promise<void> {
    await this.#sending;
  }

  async #sendAll(): Promise<void> {
    while (this.#lines.length > 0) {
      // A lost line must not fail the task.
      await this.#send(this.#lines.splice(0, LINES_PER_REQUEST)).catch(() => {});
    }
    this.#sending = undefined;
  }
}
