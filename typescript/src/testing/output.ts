// Collects a task's output as its followers end up seeing it, without what a step has emitted before it ran again.

import { decode } from "../json.ts";
import type * as wire from "../wire.ts";

type Source = { epoch: number; step: string; offset: number };
export type EmittedEvent = { kind: string; value: unknown };

export class OutputStore {
  #texts: (Source & { text: string })[] = [];
  #events: (Source & { event: EmittedEvent })[] = [];

  get text(): string {
    return this.#texts.map(({ text }) => text).join("");
  }

  get events(): EmittedEvent[] {
    return this.#events.map(({ event }) => event);
  }

  write({ epoch, offset: start, text, spans = [], events = [], first_event = 0 }: wire.OutputWrite): Partial<wire.OutputWritten> {
    const bytes = Buffer.from(text);
    const end = start + bytes.length;
    for (const step of new Set([...spans, ...events].map((piece) => piece.step))) {
      if (step) this.#discardEarlierAttempts(step, epoch);
    }
    for (const [at, { step = "", offset }] of spans.entries()) {
      const until = spans[at + 1]?.offset ?? end;
      this.#texts.push({ epoch, step, offset, text: bytes.toString("utf8", offset - start, until - start) });
    }
    for (const { type, step = "", offset, data } of events) {
      if (type === "discard") this.#discard({ epoch, step, offset });
      else this.#events.push({ epoch, step, offset, event: decode(String(data)) as EmittedEvent });
    }
    return { offset: end, event_count: first_event + events.length };
  }

  #discardEarlierAttempts(step: string, epoch: number): void {
    const stays = (piece: Source): boolean => piece.step !== step || piece.epoch === epoch;
    this.#texts = this.#texts.filter(stays);
    this.#events = this.#events.filter(stays);
  }

  #discard({ epoch, step, offset }: Source): void {
    const isLater = (piece: Source): boolean => piece.epoch === epoch && piece.offset >= offset;
    this.#texts = this.#texts.filter((piece) => piece.step !== step || isLater(piece));
    this.#events = this.#events.filter((piece) => piece.step !== step);
  }
}
