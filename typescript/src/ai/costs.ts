// Estimates and charges the cost of a model's request, and recognizes the refusals that cost nothing.

import { APICallError, UnsupportedFunctionalityError } from "ai";
import type { Context } from "../agent/context.ts";
import { isRecord } from "../json.ts";
import { type Amounts, scope } from "../replay/call.ts";
import { refusal, TaskFailed } from "../replay/failures.ts";
import { currentDraft } from "../turns/draft.ts";

/**
 * The number of bytes per token that is assumed when estimating a prompt's cost. Ordinary text has about four, so the estimate
 * errs on the high side.
 */
const BYTES_PER_TOKEN = 3;
/** Matches the rate limits that no wait ends, such as that of an account without credit. */
const HOPELESS =
  /insufficient_quota|billing_hard_limit_reached|billing_not_active|enforced_spend_limit_reached|Request too large/;
const CAUSES_MAX = 8;
/** The codes of a connection that has timed out, or whose certificate was rejected. */
const NOT_CONNECTED = /^UND_ERR_CONNECT_TIMEOUT$|CERT|^UNABLE_TO_VERIFY/;

/** Prices per million tokens, in the cluster's currency. The prices for cached tokens default to `input`. */
export interface Price {
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
}

/** The function `calcPrice` of the package `@pydantic/genai-prices`. */
export type PriceList = (
  usage: Record<string, number>,
  modelId: string,
  options: { providerId?: string },
) => { total_price: number } | null;

export interface RequestOptions {
  /** Without a price, only tokens are charged. */
  price?: Price;
  /** `calcPrice` from `@pydantic/genai-prices`. It applies if there is no `price` and the cluster's currency is USD. */
  prices?: PriceList;
  /** The quota that each call waits for. */
  quota?: string;
  /** The maximum number of times that a request is sent if the provider has temporary errors. The default is 3. */
  attempts?: number;
  /** The time limit of one request. */
  timeoutMs?: number;
}

/** The tokens of a request. `input` includes those that were read from or written to a cache. */
export interface Tokens {
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
}

export interface ModelName {
  provider: string;
  modelId: string;
}

export function tokensIn(text: string): number {
  return Math.ceil(Buffer.byteLength(text) / BYTES_PER_TOKEN);
}

/** The costs of one model's requests. */
export class Meter {
  readonly #ctx: Context;
  readonly #model: ModelName;
  readonly #options: RequestOptions;

  constructor(ctx: Context, model: ModelName, options: RequestOptions) {
    this.#ctx = ctx;
    this.#model = model;
    this.#options = options;
  }

  get isLimited(): boolean {
    return this.#ctx.budgetUnits.some((unit) => unit === "tokens" || unit === "money");
  }

  /** Returns the most that a request can cost, if a budget or a quota needs to know. */
  estimate(mostTokens: () => Tokens): Amounts | undefined {
    if (this.#options.prices !== undefined && this.#money({ input: 0, output: 0 }) === undefined) {
      const message = `the price list has no price of ${this.#model.modelId} in this currency, so no money was charged. Pass price.`;
      scope.getStore()?.run.warningsAtEnd.set(message, { code: "usage_unknown", message });
    }
    if (!this.isLimited && this.#options.quota === undefined) return undefined;
    if (this.#ctx.budgetUnits.includes("money") && this.#money({ input: 0, output: 0 }) === undefined) {
      throw refusal("price_unknown", `the task's money is limited, so the model ${this.#model.modelId} needs a price`);
    }
    const tokens = mostTokens();
    const uncached = this.costOf(tokens);
    const cached = this.costOf({ ...tokens, cacheWrite: tokens.input });
    return (cached.money ?? 0) > (uncached.money ?? 0) ? cached : uncached;
  }

  /** Warns about a tool that the provider has run, because a price covers only tokens. */
  noteProviderTool(name: string): void {
    if (this.#money({ input: 0, output: 0 }) === undefined) return;
    const message = `the provider has run the tool ${name.slice(0, 100)}, whose fee was not charged. Add it with ctx.addCost.`;
    scope.getStore()?.run.warningsAtEnd.set(message, { code: "usage_unknown", message });
  }

  charge(tokens: Tokens): void {
    this.#ctx.addCost(this.costOf(tokens));
  }

  /** Returns the error with which a failed request's step fails, and charges nothing for a request that was refused. */
  failure(error: unknown): unknown {
    // A provider throws this error for a file of an unknown type, before it sends anything.
    if (UnsupportedFunctionalityError.isInstance(error) && currentDraft.getStore() !== undefined) {
      this.charge({ input: 0, output: 0 });
      return refusal("model_error", error.message);
    }
    // The AI Gateway wraps the error of its own request.
    const isFromGateway = error instanceof Error && error.name.startsWith("Gateway");
    const original = isFromGateway ? error.cause : error;
    if (!(error instanceof Error) || !APICallError.isInstance(original)) return error;
    const { statusCode = 0, isRetryable, responseHeaders = {} } = original;
    const isPriced = this.#money({ input: 0, output: 0 }) !== undefined;
    if (statusCode >= 400 || wasNotSent(original.cause)) this.#ctx.addCost({ tokens: 0, ...(isPriced && { money: 0 }) });
    const retryAfterMs = Number(responseHeaders["retry-after-ms"]) || 1_000 * Number(responseHeaders["retry-after"]) || undefined;
    const isHopeless = currentDraft.getStore() !== undefined && HOPELESS.test(`${original.message} ${original.responseBody}`);
    const retryable = (isRetryable || statusCode < 400) && !isHopeless;
    const failure = new TaskFailed("model_error", error.message, { retryable, retryAfterMs });
    return Object.assign(failure, { name: error.name, status: original.statusCode });
  }

  costOf(tokens: Tokens): Amounts {
    const money = this.#money(tokens);
    const cost: Amounts = { tokens: tokens.input + tokens.output };
    // Remove floating-point error before rounding up. Otherwise, 100 tokens at a price of 1.1 would cost 111 millionths instead
    // of 110.
    if (money !== undefined) cost.money = Math.ceil(Number(money.toFixed(6)));
    return cost;
  }

  /** Returns the cost in millionths, or nothing if the model has no price. */
  #money({ input, output, cacheRead = 0, cacheWrite = 0 }: Tokens): number | undefined {
    const { price, prices } = this.#options;
    const uncached = Math.max(0, input - cacheRead - cacheWrite);
    if (price !== undefined) {
      const cached = cacheRead * (price.cacheRead ?? price.input) + cacheWrite * (price.cacheWrite ?? price.input);
      return uncached * price.input + cached + output * price.output;
    }
    const currency = scope.getStore()?.run.attempt.assignment.currency ?? "USD";
    if (prices === undefined || currency !== "USD") return undefined;
    const usage = {
      input_tokens: uncached + cacheRead + cacheWrite,
      output_tokens: output,
      cache_read_tokens: cacheRead,
      cache_write_tokens: cacheWrite,
    };
    const { provider, modelId } = listedName(this.#model);
    const found = prices(usage, modelId, { providerId: provider });
    return found ? found.total_price * 1e6 : undefined;
  }
}

/** Returns whether an error of `fetch` says that no connection was made. */
function wasNotSent(error: unknown, depth = 0): boolean {
  if (!isRecord(error) || depth > CAUSES_MAX) return false;
  // Node tries each address of a host, and then throws all of their errors.
  if (error instanceof AggregateError && error.errors.length > 0) return error.errors.every((one) => wasNotSent(one, depth + 1));
  const hasNotConnected =
    error.syscall === "connect" || error.syscall === "getaddrinfo" || NOT_CONNECTED.test(String(error.code));
  return hasNotConnected || wasNotSent(error.cause, depth + 1);
}

/** The AI SDK names a provider like `openai.chat`. The AI Gateway puts the provider into the model's id, as in `openai/gpt-4o`. */
function listedName({ provider, modelId }: ModelName): ModelName {
  const slash = modelId.indexOf("/");
  if (provider === "gateway" && slash > 0) return { provider: modelId.slice(0, slash), modelId: modelId.slice(slash + 1) };
  return { provider: provider.replace(/\..*/, ""), modelId };
}
