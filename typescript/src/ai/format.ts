// Converts between the AI SDK's messages and the memory in a chat turn's record.

import { type AssistantContent, type ModelMessage, modelMessageSchema, type ToolContent, type ToolResultPart } from "ai";
import { isRecord } from "../json.ts";
import { type Format, type Piece, textOfOutput } from "../turns/memory.ts";

type AssistantPart = Exclude<AssistantContent, string>[number];

export const FORMAT: Format = {
  name: "ai-sdk",
  isItem: (item) => modelMessageSchema.safeParse(item).success,
  isPrompt: (item) => isRecord(item) && item.role === "user" && "content" in item,
  ofPrompt(parts) {
    const content = parts.map((part) => (typeof part === "string" ? { type: "text", text: part } : { type: "file", ...part }));
    return [{ role: "user", content }];
  },
  ofResponse(texts, calls) {
    const said = texts.map((text) => ({ type: "text", text }));
    const requested = calls.map(({ id, tool, input }) => ({ type: "tool-call", toolCallId: id, toolName: tool, input }));
    const results = calls.map(({ id, tool, result }) => ({
      type: "tool-result",
      toolCallId: id,
      toolName: tool,
      output: { type: "text", value: result },
    }));
    const response = { role: "assistant", content: [...said, ...requested] };
    return calls.length > 0 ? [response, { role: "tool", content: results }] : [response];
  },
  withReasoning([first, ...results], text) {
    const response = first as { content: unknown[] };
    return [{ ...response, content: [{ type: "reasoning", text }, ...response.content] }, ...results];
  },
  piecesOf(item) {
    const message = item as ModelMessage;
    if (message.role === "user" || message.role === "system") return [{ kept: item }];
    return typeof message.content === "string" ? [{ text: message.content }] : message.content.flatMap(piecesOfPart);
  },
  withoutSignedThinking(item) {
    const message = item as ModelMessage;
    if (message.role !== "assistant" || typeof message.content === "string") return item;
    const content = message.content.filter((part) => !isSignedThinking(part));
    return content.length > 0 ? { ...message, content } : undefined;
  },
};

/** The Responses API refuses a history with reasoning that no output follows. */
export function withoutFinalReasoning(messages: ModelMessage[]): ModelMessage[] {
  const last = messages.at(-1);
  if (last?.role !== "assistant" || typeof last.content === "string") return messages;
  const content = last.content.slice(0, last.content.findLastIndex(({ type }) => type !== "reasoning") + 1);
  return content.length > 0 ? messages.with(-1, { ...last, content }) : messages.slice(0, -1);
}

export function textOfResult(output: ToolResultPart["output"]): string {
  if (output.type === "content") return output.value.map((part) => (part.type === "text" ? part.text : "")).join("\n");
  return textOfOutput("value" in output ? output.value : output.reason);
}

function piecesOfPart(part: AssistantPart | ToolContent[number]): Piece[] {
  if (part.type === "text") return [{ text: part.text }];
  if (part.type === "tool-result") return [{ id: part.toolCallId, result: textOfResult(part.output) }];
  const isOwnCall = part.type === "tool-call" && !part.providerExecuted;
  return isOwnCall ? [{ id: part.toolCallId, tool: part.toolName, input: part.input }] : [];
}

function isSignedThinking(part: AssistantPart): boolean {
  return part.type === "reasoning" && Object.keys(part.providerOptions ?? {}).some((name) => /anthropic|bedrock/i.test(name));
}
