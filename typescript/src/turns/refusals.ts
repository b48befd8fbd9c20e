// Recognizes whether a provider has refused a request because of its history. Providers say that only in their messages.

import { describe, refusal, TaskFailed } from "../replay/failures.ts";

export type Cause = "too_long" | "form" | "unknown";

const FILTERED = "ContentFilterError";
const INCOMPLETE_CALL = "IncompleteToolCall";
const STATUSES = [400, 404, 413, 422];
const anyOf = (...patterns: RegExp[]): RegExp => new RegExp(patterns.map(({ source }) => source).join("|"), "i");

/** Matches the refusals that are about content, a key or credit, but not a tool's name such as `get_balance`. */
const NEVER_AGAIN = anyOf(
  /content.?(?:filter|polic|management|exists risk)|usage polic|invalid_prompt|api.?key|(?:spend|spending|usage).limit/,
  /(?<![\w:`])(?:moderation|flagged|safety|prohibited|inappropriate|sensitive|guardrail|credits?|billing|balance|payment|quota)\b/,
);
const TOO_LONG = anyOf(
  /context.(?:length|window|size|limit)|(?:prompt|input|conversation|request) (?:is )?too (?:long|large)/,
  /request_too_large|too many (?:input )?tokens|token count|(?:prompt|input) length|reduce the length/,
);
const FORM = anyOf(
  /signature|reasoning_content|encrypted.content|thinking\W+(?:or|block)|\bitems?\b.*(?:not found|expired|without|lacks)/,
  /tool.?(?:use|call|result)|function.?(?:call|response)|\broles?\b|\b(?:messages|contents|input)[.[]\d/,
);

/** Returns the error of a reply that the provider's content filter has ended. */
export function filtered(): TaskFailed {
  return Object.assign(refusal("model_error", "the provider's content filter has refused the request"), { name: FILTERED });
}

export function isFiltered(error: unknown): boolean {
  return describe(error).name === FILTERED;
}

/** Returns the error of a response whose tool calls may be cut off. The provider has accepted its prompt. */
export function incompleteCall(message: string, options: { retryable: boolean }): TaskFailed {
  return Object.assign(new TaskFailed("model_error", message, options), { name: INCOMPLETE_CALL });
}

export function isIncompleteCall(error: unknown): boolean {
  return describe(error).name === INCOMPLETE_CALL;
}

/** Returns nothing if no other history can help, or if the request must not be sent again. */
export function causeOf(error: unknown): Cause | undefined {
  const { code, status = 0, message } = describe(error);
  if (code !== "model_error") return undefined;
  const text = message.replace(/https?:\/\/\S+/g, "");
  // Waiting helps against any other rate limit, even if its message asks for a shorter prompt.
  if (status === 429 && /request too large/i.test(text)) return "too_long";
  if (!STATUSES.includes(status) || NEVER_AGAIN.test(text)) return undefined;
  if (status === 413 || TOO_LONG.test(text)) return "too_long";
  if (FORM.test(text)) return "form";
  return status === 404 ? undefined : "unknown";
}
