// Says what a provider's stop reasons and error codes mean. Python's integrations/models/endings.py has the same rules.

import { APICallError } from "ai";
import { isRecord } from "../json.ts";
import { filtered, incompleteCall } from "../turns/refusals.ts";

const NORMAL = new Set([
  "compaction",
  "complete",
  "completed",
  "end_turn",
  "eos",
  "eos_token",
  "function_call",
  "pause_turn",
  "requires_action",
  "stop",
  "stop_sequence",
  "tool_call",
  "tool_calls",
  "tool_use",
]);
const REFUSAL = /refusal|content_filter|guardrail_intervened|safety|recitation|blocklist|prohibited_content|spii/;
const STATUSES: [RegExp, number][] = [
  [/rate_limit|insufficient_quota|slow_down/, 429],
  [/overloaded/, 529],
  [/server_error|api_error/, 500],
  [/request_too_large/, 413],
  [/content_filter|context_length|invalid_|image_|_policy/, 400],
];

export interface FinishReason {
  unified: string;
  raw?: string | undefined;
}

/** Throws if a response's tool calls may be cut off, or if it is a chat's reply that the provider has refused. */
export function checkEnding(finishReason: FinishReason, parts: { type: string }[], isReply: boolean): void {
  const reason = abnormalReason(finishReason);
  if (reason === undefined) return;
  const isRefused = finishReason.unified === "content-filter" || REFUSAL.test(reason);
  if (isReply && isRefused) throw filtered();
  if (!parts.some(isLocalCall)) return;
  const problem = `the model's response has ended with "${reason}", so its tool calls may be incomplete and have not run`;
  // A chat turn keeps its failed reply instead of making another attempt.
  throw incompleteCall(`${problem}. If it was too long, raise maxOutputTokens or shorten the input`, { retryable: !isReply });
}

/** The provider's own reason comes first, because the AI SDK takes some unknown ones for a normal end with tool calls. */
function abnormalReason({ unified, raw }: FinishReason): string | undefined {
  const hasNoReason = !raw && unified === "other";
  const name = (raw || unified).toLowerCase().replaceAll("-", "_");
  return hasNoReason || NORMAL.has(name) ? undefined : name;
}

function isLocalCall(part: { type: string; providerExecuted?: boolean }): boolean {
  return (part.type === "tool-call" || part.type === "tool-input-start") && !part.providerExecuted;
}

/** Turns an error that a stream has reported before its first output into the error that its status would have caused. */
export function withStatus(error: unknown): unknown {
  const isFromProvider = isRecord(error) && (!(error instanceof Error) || "statusCode" in error);
  if (!isFromProvider || APICallError.isInstance(error)) return error;
  const statusCode = statusOf(error) ?? (typeof error.statusCode === "number" ? error.statusCode : 502);
  const responseBody = JSON.stringify({ code: error.code, type: error.type });
  return new APICallError({ message: String(error.message), url: "", requestBodyValues: {}, statusCode, responseBody });
}

function statusOf(error: Record<string, unknown>): number | undefined {
  for (const code of [String(error.code), String(error.type)]) {
    if (/^[45]\d\d$/.test(code)) return Number(code);
    const known = STATUSES.find(([pattern]) => pattern.test(code));
    if (known !== undefined) return known[1];
  }
  return undefined;
}
