// Recognizes whether a provider has refused a request because of its history. Providers say that only in their messages.

import { describe } from "../replay/failures.ts";

export type Cause = "too_long" | "form" | "unknown";

const STATUSES = [400, 404, 413, 422];
const anyOf = (...patterns: RegExp[]): RegExp => new RegExp(patterns.map(({ source }) => source).join("|"), "i");

/** Matches the refusals that are about content, a key or credit. */
const NEVER_AGAIN = anyOf(
  /content.?(?:filter|polic|management|exists risk)|usage polic|invalid_prompt|moderation|flagged|safety|prohibited/,
  /inappropriate|sensitive|guardrail|api.?key|credit|billing|balance|payment|quota|spend(?:ing)?.limit|usage limit/,
);
const TOO_LONG = anyOf(
  /context.(?:length|window|size|limit)|(?:prompt|input|conversation|request) (?:is )?too (?:long|large)/,
  /request_too_large|too many (?:input )?tokens|token count|(?:prompt|input) length|reduce the length/,
);
const FORM = anyOf(
  /signature|reasoning_content|encrypted.content|thinking\W+(?:or|block)|\bitems?\b.*(?:not found|expired|without|lacks)/,
  /tool.?(?:use|call|result)|function.?(?:call|response)|\broles?\b|\b(?:messages|contents|input)[.[]\d/,
);

/** Returns nothing if no other history can help, or if the request must not be sent again. */
export function causeOf(error: unknown): Cause | undefined {
  const { code, status = 0, message } = describe(error);
  if (code !== "model_error") return undefined;
  // A request that is larger than a whole minute's rate limit gets the status 429.
  if (status === 429 && TOO_LONG.test(message)) return "too_long";
  if (!STATUSES.includes(status) || NEVER_AGAIN.test(message)) return undefined;
  if (status === 413 || TOO_LONG.test(message)) return "too_long";
  return FORM.test(message) ? "form" : "unknown";
}
