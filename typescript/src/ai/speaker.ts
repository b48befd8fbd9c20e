// Reports the responses, tool results and approvals of a chat turn's own model to the turn's reply.

import type { Tool } from "ai";
import type { Context } from "../agent/context.ts";
import { describe } from "../replay/failures.ts";
import type { Draft, DraftCall, TextKind } from "../turns/draft.ts";
import { textOfOutput } from "../turns/memory.ts";
import type { ToolCall } from "./approvals.ts";
import { FORMAT, textOfResult } from "./format.ts";
import type { Listener, StreamPart } from "./model.ts";
import { type CallView, parsed, type Viewer } from "./tools.ts";

export class Speaker implements Listener, Viewer {
  /** True if the model's text is JSON for `output`, which the page gets as a value instead. */
  isStructured = false;
  readonly #ctx: Context;
  readonly #draft: Draft;

  constructor(ctx: Context, draft: Draft) {
    this.#ctx = ctx;
    this.#draft = draft;
  }

  onRequest(): void {
    this.#draft.streamed = [];
  }

  onPart(part: StreamPart): void {
    const kind = this.#kindOf(part);
    if (kind !== undefined && "delta" in part) this.#draft.stream(kind, part.delta);
  }

  /** It also makes the ids of tool calls unique, because the AI SDK identifies a call only by its id. */
  onResponse(parts: StreamPart[]): void {
    const draft = this.#draft;
    draft.streamed = [];
    draft.awaitsResponse = false;
    const texts = new Map<string, string>();
    for (const part of parts) {
      if ("delta" in part) texts.set(part.type + part.id, (texts.get(part.type + part.id) ?? "") + part.delta);
    }
    // DeepSeek needs its reasoning back. Reasoning with a provider's own fields is valid only together with the whole response.
    const isBare = parts.every(
      (part) => !(part.type.startsWith("reasoning") && "providerMetadata" in part && part.providerMetadata),
    );
    const newIds = new Map<string, string>();
    for (const part of parts) {
      const kind = this.#kindOf(part);
      if (kind !== undefined && "delta" in part) {
        const text = texts.get(part.type + part.id) ?? "";
        draft.addText(kind, text);
        if (kind === "reasoning" && isBare && text !== "") draft.keepReasoning(FORMAT.name, text);
        texts.delete(part.type + part.id);
      } else if (part.type === "tool-call") {
        const call = draft.addCall(part.toolCallId, part.toolName, parsed(part.input) ?? {});
        if (part.providerExecuted) call.state = "running";
        newIds.set(part.toolCallId, call.id);
        part.toolCallId = call.id;
      } else if (part.type === "tool-result") {
        part.toolCallId = newIds.get(part.toolCallId) ?? part.toolCallId;
        const call = draft.calls.get(part.toolCallId);
        if (call && part.isError) draft.fail(call, textOfOutput(part.result));
        else if (call) draft.complete(call, part.result, textOfOutput(part.result));
      }
    }
  }

  /** Handles a call that has not reached its tool, for example because its input is invalid. */
  onRejected(toolCallId: string, error: unknown): void {
    const call = this.#draft.calls.get(toolCallId);
    if (call?.state === "requested" && !this.#ctx.signal.aborted) this.#draft.fail(call, describe(error).message);
  }

  viewOf({ name, input, options, signal }: ToolCall, tool: Tool): CallView {
    const draft = this.#draft;
    const call = draft.calls.get(options.toolCallId) ?? draft.addCall(options.toolCallId, name, input);
    call.tool = name; // `repairToolCall` may have corrected the name.
    return {
      ask: (reason) => draft.approve(call, reason, signal),
      onDenied(reason) {
        draft.deny(call);
        return reason;
      },
      onStart() {
        call.state = "running";
      },
      onError: () => {
        const isInterrupted = this.#ctx.signal.aborted || signal?.aborted;
        if (!isInterrupted) draft.fail(call);
      },
      async onOutput(output) {
        draft.complete(call, output, await resultForModel(tool, call, input, output));
        await draft.sources.save(call.id);
      },
    };
  }

  #kindOf({ type }: StreamPart): TextKind | undefined {
    if (type === "reasoning-delta") return "reasoning";
    return type === "text-delta" && !this.isStructured ? "text" : undefined;
  }
}

/** Respects `toModelOutput`, with which a tool may hide parts of its output from the model. */
async function resultForModel(tool: Tool, { id }: DraftCall, input: unknown, output: unknown): Promise<string> {
  if (tool.toModelOutput === undefined) return textOfOutput(output);
  try {
    return textOfResult(await tool.toModelOutput({ toolCallId: id, input, output }));
  } catch {
    return textOfOutput(undefined); // The AI SDK makes the same call next, and its error ends the reply.
  }
}
