// Converts the parts of an AI SDK `UIMessage` to the chunks of its stream. pysrc/taskquorum/integrations/ai_sdk has the same rules.

import { isRecord } from "../json.ts";

export type Part = { type: string } & Record<string, unknown>;
export type Chunk = Part;

/** The string fields of each part type, except tool and data parts. A name that ends with `?` is optional. */
const FIELDS = new Map([
  ["text", ["text"]],
  ["reasoning", ["text"]],
  ["step-start", []],
  ["file", ["url", "mediaType"]],
  ["source-url", ["sourceId", "url", "title?"]],
  ["source-document", ["sourceId", "mediaType", "title", "filename?"]],
]);

export function isTool({ type }: Part): boolean {
  return type.startsWith("tool-") || type === "dynamic-tool";
}

function fieldsOf(part: Part): string[] | undefined {
  if (isTool(part)) return ["toolCallId", "title?", "errorText?", ...(part.type === "dynamic-tool" ? ["toolName"] : [])];
  return part.type.startsWith("data-") ? ["id?"] : FIELDS.get(part.type);
}

/** Returns a valid part unchanged. Wraps any other value in a `data-ui` part, because `useChat` fails on an invalid part. */
export function asPart(value: unknown): Part {
  const part = isRecord(value) && typeof value.type === "string" ? (value as Part) : undefined;
  const has = (name: string): boolean =>
    typeof (name.endsWith("?") ? (part?.[name.slice(0, -1)] ?? "") : part?.[name]) === "string";
  return part && fieldsOf(part)?.every(has) ? part : { type: "data-ui", data: value };
}

/** Returns a key that is the same for each version of a part that can be updated. */
export function keyOf(part: Part): string | undefined {
  if (isTool(part)) return `tool ${part.toolCallId}`;
  return part.type.startsWith("data-") && part.id ? `${part.type} ${part.id}` : undefined;
}

/** Returns the chunks that add or update the part. A text or reasoning part gets the id `id`, and stays open for more text. */
export function chunksOf(part: Part, id: string): Chunk[] {
  const { type } = part;
  const names = (fieldsOf(part) ?? []).map((name) => name.replace("?", ""));
  const fields = Object.fromEntries(names.filter((name) => part[name] != null).map((name) => [name, part[name]]));
  if (type === "text" || type === "reasoning") {
    return [
      { type: `${type}-start`, id },
      { type: `${type}-delta`, id, delta: part.text },
    ];
  }
  if (type === "step-start") return [];
  if (type.startsWith("data-")) return [{ type, ...fields, data: part.data ?? null }];
  if (!isTool(part)) return [{ type, ...fields }];

  const { errorText = "The tool has failed.", ...call } = fields;
  const { toolCallId, state } = part;
  const named = type === "dynamic-tool" ? { dynamic: true } : { toolName: type.slice("tool-".length) };
  const chunks: Chunk[] = [{ type: "tool-input-available", ...call, ...named, input: part.input ?? null }];
  const approval = isRecord(part.approval) ? part.approval : {};
  const approvalId = String(approval.id ?? toolCallId);
  const request = { type: "tool-approval-request", toolCallId, approvalId };
  if (state === "approval-requested") chunks.push({ ...request, reason: String(approval.requestReason ?? "") });
  const output = { output: part.output ?? null, ...(part.preliminary === true && { preliminary: true }) };
  if (state === "output-available") chunks.push({ type: "tool-output-available", toolCallId, ...output });
  if (state === "output-error") chunks.push({ type: "tool-output-error", toolCallId, errorText });
  if (state === "output-denied") {
    chunks.push(request, { type: "tool-approval-response", approvalId, approved: false });
    chunks.push({ type: "tool-output-denied", toolCallId });
  }
  return chunks;
}
