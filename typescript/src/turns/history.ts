// Holds the history that a turn gives its framework, and reduces it each time that the provider refuses it.

import { isDeepStrictEqual } from "node:util";
import type { Context } from "../agent/context.ts";
import type { Earlier } from "./earlier.ts";
import { loadFiles } from "./files.ts";
import { converted, type Format, type NewPart, type Remembered, rememberedOf } from "./memory.ts";
import { type ChatMessage, isTurnRecord, type Reduction, wasRefused } from "./records.ts";
import { endedWithText, furtherReductions, type PastTurn, reduced, restyled, withoutSignedThinking } from "./reductions.ts";
import type { Cause } from "./refusals.ts";

const CONTINUE = "(A technical problem has interrupted your reply. Continue it, and do not repeat the calls that have results.)";

export class History {
  reduction: Reduction | undefined;
  readonly #ctx: Context;
  readonly #format: Format;
  readonly #prompt: ChatMessage;
  readonly #remembered: Remembered[];
  readonly #hasLostTurns: boolean;
  readonly #followsRefusal: boolean;
  #turns: PastTurn[] = [];
  /** The turn's prompt and its finished work, if a request was refused in mid-reply. */
  #own: unknown[] = [];
  #restarts = false;

  constructor(ctx: Context, { window, hasMoved }: Earlier, prompt: ChatMessage, format: Format) {
    this.#ctx = ctx;
    this.#format = format;
    this.#prompt = prompt;
    this.#remembered = rememberedOf(window, format);
    const records = window.filter(isTurnRecord);
    this.#hasLostTurns = hasMoved || records.some((record) => record.reduced?.turns !== undefined);
    this.#followsRefusal = records.slice(-1).some(wasRefused);
  }

  get turnCount(): number {
    return this.#turns.length;
  }

  /** True if a message that this framework has never sent has a file. */
  get hasUncheckedFiles(): boolean {
    const messages = this.#remembered.flatMap((entry) => ("message" in entry ? [entry.message] : []));
    return [this.#prompt, ...messages].some(({ parts }) => parts.some(({ type }) => type === "file"));
  }

  async load(): Promise<void> {
    const format = this.#format;
    const loaded = await loadFiles(this.#ctx, this.#remembered);
    this.#turns = [...Map.groupBy(loaded, ({ turn }) => turn).values()].map((entries) => {
      const given = entries.flatMap((entry) => ("message" in entry ? converted(entry.message, format) : [entry.item]));
      const items = restyled(given, entries[0]?.style, format);
      return {
        items: this.#hasLostTurns ? withoutSignedThinking(items, format) : items,
        isSummary: entries[0]?.isSummary === true,
      };
    });
  }

  items(): unknown[] {
    return [...this.#itemsWith(this.reduction ?? {}), ...this.#own];
  }

  async prompt(): Promise<unknown[]> {
    if (this.#own.length > 0) return this.#format.ofPrompt([CONTINUE]);
    return converted(await loadFiles(this.#ctx, this.#prompt), this.#format);
  }

  /** Returns what the turn remembers, given the part that the framework's latest run has added. */
  withOwnWork([items, restarts]: NewPart): NewPart {
    return restarts ? [items, true] : [[...this.#own, ...items], this.#restarts];
  }

  /** Returns the mildest reduction that changes the refused request, if there is one. */
  nextReduction(cause: Cause, hasProgressed: boolean): Reduction | undefined {
    // A refusal that names no cause is blamed on the prompt, unless a different prompt was refused just before.
    if (cause === "unknown" && !this.#followsRefusal) return undefined;
    const current = this.reduction ?? {};
    const refused = this.#itemsWith(current);
    for (const reduction of furtherReductions(current, this.turnCount, cause === "too_long")) {
      const restylesOwnWork = hasProgressed && reduction.style !== current.style;
      if (restylesOwnWork || !isDeepStrictEqual(this.#itemsWith(reduction), refused)) return reduction;
    }
    return undefined;
  }

  /** `progress` is what the refused run had added, if it got beyond its first request. */
  reduce(reduction: Reduction, progress: NewPart | undefined): void {
    if (progress !== undefined) [this.#own, this.#restarts] = this.withOwnWork(progress);
    // The turn's own calls always keep their results, or the model would repeat them.
    if (reduction.style !== this.reduction?.style) this.#own = restyled(this.#own, "plain", this.#format);
    this.#own = endedWithText(withoutSignedThinking(this.#own, this.#format), this.#format);
    this.reduction = reduction;
  }

  #itemsWith(reduction: Reduction): unknown[] {
    return this.#restarts ? [] : reduced(this.#turns, reduction, this.#format);
  }
}
