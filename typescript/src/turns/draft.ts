// Builds a turn's reply from an adapter's reports, and shows it to the page as it grows. A replay builds it again.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Context } from "../agent/context.ts";
import type { Part } from "../chat/parts.ts";
import { FOR_PAGE } from "../chat/reply.ts";
import { shared } from "../copies.ts";
import { jsonOf, MAY_HAVE_HAPPENED, type NewPart, REASONING } from "./memory.ts";
import { Sources } from "./sources.ts";

/** A longer input or output is cut until the reply has ended, because an event is limited to 64 KiB. */
const LIVE_CHARACTERS_MAX = 7_000;
/** After an early end, a longer result is cut in the model's memory. The provider might otherwise refuse every later turn. */
const RESULT_CHARACTERS_MAX = 7_000;
const PROMPT_CHARACTERS_MAX = 900;
const REASON_CHARACTERS_MAX = 300;

export type TextKind = "text" | "reasoning";

/** The options of a chat turn. */
export interface TurnOptions<Name extends string = string> {
  /** The number of earlier turns that the model gets. The default is 20. */
  turns?: number;
  /** The number of turns that leave a full window at once. With more than 1, providers can cache the history. The default is 1. */
  windowStep?: number;
  /** The tools whose output the page may see. */
  outputs?: readonly Name[];
  /** The tools that the page's user may approve. Other approvals go only to the inbox. */
  asksPage?: readonly Name[];
  /** Whether a stopped stream is charged its whole estimate. Set it for a provider that keeps generating after a disconnect. */
  stopChargesEstimate?: boolean;
}

export interface DraftCall {
  /** The call's id on the page. Unlike the provider's id, it is unique within the reply. */
  id: string;
  tool: string;
  input: unknown;
  state: "requested" | "asking" | "running" | "completed" | "failed" | "denied";
  output?: unknown;
  /** The outcome as the model gets it. */
  result?: string;
}

type Entry = { part: Part } | { call: DraftCall };

/** The reply of the chat turn in which the caller runs. While it is set, other models and tools emit nothing. */
export const currentDraft = shared("chat.draft", () => new AsyncLocalStorage<Draft>());

export class Draft {
  readonly options: TurnOptions;
  /** The text of a response that is not recorded yet. */
  streamed: [TextKind, string][] = [];
  /** An error that must end the reply, although the framework has swallowed it. */
  hidden: { error: unknown } | undefined;
  /** Returns what the turn would remember of its latest request. It is not set before the first. */
  sent: (() => Promise<NewPart>) | undefined;
  #sentCount = 0;
  /** False from a response until the next request. An error in that time is a tool's, and not the model's. */
  awaitsResponse = true;
  readonly sources: Sources;
  readonly calls = new Map<string, DraftCall>();
  readonly #ctx: Context;
  readonly #entries: Entry[] = [];

  constructor(ctx: Context, options: TurnOptions) {
    this.#ctx = ctx;
    this.options = options;
    this.sources = new Sources(ctx);
  }

  /** Notes a request that has passed the program's processors. */
  beginRequest(sent: Draft["sent"]): void {
    this.sent = sent;
    this.#sentCount = this.#entries.length;
    this.awaitsResponse = true;
  }

  /** Shows a piece of text or reasoning. Call it inside the model call's step. */
  stream(kind: TextKind, delta: string): void {
    if (delta === "") return;
    const last = this.streamed.at(-1);
    if (last?.[0] === kind) last[1] += delta;
    else this.streamed.push([kind, delta]);
    if (kind === "text") this.#ctx.emit(delta);
    else this.#ctx.emit({ type: "reasoning-delta", text: delta }, { kind: "ui" });
  }

  addText(kind: TextKind, text: string): void {
    if (text !== "") this.#entries.push({ part: { type: kind, text, state: "done" } });
  }

  /** Keeps what a provider needs back with the response's calls, in case the reply ends early. Call it before `addCall`. */
  keepReasoning(formatName: string, reasoning: unknown): void {
    this.#entries.push({ part: { type: REASONING, id: formatName, data: reasoning } });
  }

  /** Adds the run's structured output. */
  addOutput(value: unknown): void {
    this.#entries.push({ part: { type: "data-output", data: JSON.parse(jsonOf(value)) } });
  }

  addCall(givenId: string, tool: string, input: unknown): DraftCall {
    let id = givenId;
    while (this.calls.has(id)) id = `${id}-${this.calls.size + 1}`;
    const call: DraftCall = { id, tool, input, state: "requested" };
    this.calls.set(id, call);
    this.#entries.push({ call });
    this.#show(call);
    return call;
  }

  /** Asks a person whether the call may run. */
  async approve(call: DraftCall, reason = "", signal?: AbortSignal): Promise<boolean> {
    const prompt = `Call ${call.tool} with ${cut(jsonOf(call.input), PROMPT_CHARACTERS_MAX)}? ${cut(reason, REASON_CHARACTERS_MAX)}`;
    const isForPage = this.options.asksPage?.includes(call.tool);
    const name = isForPage ? FOR_PAGE + call.id : `approve ${call.tool}`;
    // Streamed output is lost with the leader. The question is durable, so it carries the call for the page.
    const schema = { type: "boolean", ...(isForPage && { examples: [livePart(call)] }) };
    await this.sources.save(`before ${call.id}`);
    call.state = "asking";
    const answer = await this.#ctx.ask(prompt.trimEnd(), { name, key: call.id, schema, signal });
    call.state = "requested";
    return answer === true;
  }

  complete(call: DraftCall, output: unknown, result: string): void {
    call.state = "completed";
    call.output = this.options.outputs?.includes(call.tool) ? JSON.parse(jsonOf(output)) : null;
    call.result = result;
    this.#show(call);
  }

  fail(call: DraftCall, result = MAY_HAVE_HAPPENED): void {
    call.state = "failed";
    call.result = result;
    this.#show(call);
  }

  deny(call: DraftCall): void {
    call.state = "denied";
    this.#show(call);
  }

  shownParts(): Part[] {
    return partsOf(this.#shownEntries(), finalPart);
  }

  /** Returns `shownParts` with the sources. They precede the last part, where programs look for the reply's text. */
  finalParts(): Part[] {
    const sources = this.sources.parts().map((part) => ({ part }));
    return partsOf(this.#shownEntries().toSpliced(-1, 0, ...sources), finalPart);
  }

  /** Returns the parts with the results that the model gets. */
  rememberedParts(): Part[] {
    return partsOf(this.#entries, rememberedPart);
  }

  /** Returns those of `rememberedParts` that follow the latest request. */
  unsentParts(): Part[] {
    return partsOf(this.#entries.slice(this.#sentCount), rememberedPart);
  }

  #show(call: DraftCall): void {
    this.#ctx.emit(livePart(call), { kind: "ui" });
  }

  #shownEntries(): Entry[] {
    return this.#entries.filter((entry) => "call" in entry || entry.part.type !== REASONING);
  }
}

function partsOf(entries: Entry[], convert: (call: DraftCall) => Part): Part[] {
  const parts: Part[] = [];
  for (const entry of entries) {
    const followsCall = parts.at(-1)?.toolCallId !== undefined;
    if ("part" in entry && followsCall) parts.push({ type: "step-start" });
    parts.push("part" in entry ? entry.part : convert(entry.call));
  }
  return parts;
}

function partOf({ id, tool, input }: DraftCall, state: string, fields: object = {}): Part {
  return { type: `tool-${tool}`, toolCallId: id, state, input, ...fields };
}

function livePart(call: DraftCall): Part {
  const isOpen = ["requested", "asking", "running"].includes(call.state);
  const short = { ...call, input: shortened(call.input), output: shortened(call.output) };
  return isOpen ? partOf(short, "input-available") : finalPart(short);
}

function finalPart(call: DraftCall): Part {
  switch (call.state) {
    case "completed":
      return partOf(call, "output-available", { output: call.output });
    case "denied":
    case "asking":
      return partOf(call, "output-denied", { approval: { id: call.id, approved: false } });
    case "failed":
      return partOf(call, "output-error", { errorText: "The tool has failed." });
    case "running":
      return partOf(call, "output-error", { errorText: "The call was interrupted, but it may have happened." });
    case "requested":
      return partOf(call, "output-error", { errorText: "The call was interrupted before it started." });
  }
}

function rememberedPart(call: DraftCall): Part {
  if (call.state === "completed")
    return partOf(call, "output-available", { output: cut(call.result ?? "", RESULT_CHARACTERS_MAX).toWellFormed() });
  const isUnfinished = call.state === "failed" || call.state === "running";
  return isUnfinished ? partOf(call, "output-error", { errorText: call.result ?? MAY_HAVE_HAPPENED }) : finalPart(call);
}

/** Returns a copy of the value for an output event. A value that is too large becomes a truncated string. */
export function shortened(value: unknown, charactersMax = LIVE_CHARACTERS_MAX): unknown {
  const text = jsonOf(value);
  return text.length > charactersMax ? cut(text, charactersMax) : JSON.parse(text);
}

export function cut(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax)}… (cut)` : text;
}
