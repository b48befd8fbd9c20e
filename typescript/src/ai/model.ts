// A middleware that makes each model call a step with its cost. The AI SDK sees a response only after it has been recorded.

import { APICallError, type LanguageModelMiddleware, wrapLanguageModel } from "ai";
import type { Context } from "../agent/context.ts";
import { type Amounts, expose, fingerprint, scope } from "../replay/call.ts";
import { refusal, TaskFailed } from "../replay/failures.ts";
import { pack, unpack } from "./values.ts";

type Arguments = Parameters<NonNullable<LanguageModelMiddleware["wrapGenerate"]>>[0];
type Params = Arguments["params"];
type Generated = Awaited<ReturnType<Arguments["doGenerate"]>>;
type StreamPart = Awaited<ReturnType<Arguments["doStream"]>>["stream"] extends ReadableStream<infer Part> ? Part : never;

/**
 * The number of bytes per token that is assumed when estimating a prompt's cost. Ordinary text has about four, so the estimate
 * errs on the high side.
 */
const BYTES_PER_TOKEN = 3;
const FILE_TOKENS = 2_000;
/** The number of output tokens to reserve in a quota for a call without `maxOutputTokens`. */
const OUTPUT_TOKENS = 1_000;

/** Prices per million tokens, in the cluster's currency. The prices for cached tokens default to `input`. */
export interface Price {
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
}

export interface ModelOptions {
  /** Without a price, only tokens are charged. */
  price?: Price;
  /** The quota that each call waits for. */
  quota?: string;
  /** The maximum number of times that a request is sent if the provider has temporary errors. The default is 3. */
  attempts?: number;
  /** The time limit of one request. */
  timeoutMs?: number;
  /**
   * By default, a stream that fails or is cancelled ends the attempt, because `streamText` would hide the error. Set this if your
   * code handles both cases.
   */
  handlesStreamErrors?: boolean;
}

/** For each task, maps a hash of the messages to the number of pending model calls with those messages. */
const pendingCalls = new WeakMap<Context, Map<string, number>>();

/** Wraps a model so that each of its calls is a durable step. Call it inside the task function. */
export function durableModel(
  ctx: Context,
  model: Parameters<typeof wrapLanguageModel>[0]["model"],
  options: ModelOptions = {},
): ReturnType<typeof wrapLanguageModel> {
  const middleware: LanguageModelMiddleware = {
    wrapGenerate: ({ model, params }) =>
      record(ctx, model.modelId, params, options, async (abortSignal) => {
        const { request, response, ...generated } = await model.doGenerate({ ...params, abortSignal });
        const { id, timestamp, modelId } = response ?? {};
        return [{ ...generated, response: { id, timestamp, modelId } }, generated.usage];
      }),
    async wrapStream({ model, params }) {
      const parts = await record(ctx, model.modelId, params, options, async (abortSignal) => {
        const { stream } = await model.doStream({ ...params, abortSignal });
        return collect(stream, params.responseFormat?.type === "json" ? undefined : ctx);
      }).catch((error: unknown) => {
        const isOwnAbort = params.abortSignal?.aborted && !ctx.signal.aborted;
        if (!options.handlesStreamErrors && !isOwnAbort) expose(error);
        throw error;
      });
      const start = (controller: ReadableStreamDefaultController<StreamPart>): void => {
        for (const part of parts) controller.enqueue(part);
        controller.close();
      };
      return { stream: new ReadableStream({ start }) };
    },
  };
  return wrapLanguageModel({ model, middleware });
}

async function record<T>(
  ctx: Context,
  modelId: string,
  params: Params,
  { price, quota, attempts = 3, timeoutMs }: ModelOptions,
  request: (signal: AbortSignal) => Promise<[T, Generated["usage"] | undefined]>,
): Promise<T> {
  // Stop here if the task was cancelled. The AI SDK treats a cancelled tool as an ordinary error, and would call the model again.
  ctx.signal.throwIfAborted();
  const estimate = estimateOf(ctx, params, price, quota);
  const work = async ({ signal }: { signal: AbortSignal }): Promise<unknown> => {
    const { call } = scope.getStore()?.step ?? {};
    try {
      const [response, usage] = await request(
        isNested && params.abortSignal ? AbortSignal.any([signal, params.abortSignal]) : signal,
      );
      const [input_tokens, output_tokens] = [usage?.inputTokens.total, usage?.outputTokens.total];
      if (usage && input_tokens !== undefined && output_tokens !== undefined) ctx.addCost(costOf(usage, price));
      if (call && !isNested) Object.assign(call.entry.notes, { model: modelId.slice(0, 100), input_tokens, output_tokens });
      return pack(response);
    } catch (error) {
      if (!APICallError.isInstance(error)) throw error;
      const { statusCode = 0, isRetryable, responseHeaders = {} } = error;
      if (statusCode >= 400) ctx.addCost({ tokens: 0, ...(price && { money: 0 }) });
      const retryAfterMs =
        Number(responseHeaders["retry-after-ms"]) || 1_000 * Number(responseHeaders["retry-after"]) || undefined;
      const failure = new TaskFailed("model_error", error.message, { retryable: isRetryable || statusCode < 400, retryAfterMs });
      throw Object.assign(failure, { name: error.name, status: error.statusCode });
    }
  };
  const isNested = scope.getStore()?.step !== undefined;
  // A model call inside another step gets no record of its own. Passing an estimate, even an empty one, makes the SDK charge its
  // cost immediately, so the cost is not lost if the outer step never finishes.
  if (isNested) return unpack(await ctx.step("model", work, { attempts, timeoutMs, quota, estimate: estimate ?? {} })) as T;

  // Leave system messages out of the key, so that a deploy can change them without breaking replays. They are compared only to
  // tell apart concurrent calls with the same key.
  const { prompt, tools, responseFormat, abortSignal: signal } = params;
  const key = fingerprint(pack(prompt.filter(({ role }) => role !== "system")), "a model call").slice(0, 12);
  const pending = pendingCalls.get(ctx) ?? new Map<string, number>();
  const match = pending.get(key) ? pack([modelId, prompt, tools, responseFormat]) : null;
  pendingCalls.set(ctx, pending.set(key, (pending.get(key) ?? 0) + 1));
  try {
    return unpack(await ctx.step("model", work, { key, match, signal, attempts, timeoutMs, quota, estimate })) as T;
  } finally {
    pending.set(key, (pending.get(key) ?? 1) - 1);
  }
}

/**
 * Reads a streamed response to its end, and returns its parts and its usage. Text is emitted through `ctx` as it arrives.
 * Consecutive deltas of the same text are merged into one part.
 */
async function collect(stream: ReadableStream<StreamPart>, ctx?: Context): Promise<[StreamPart[], Generated["usage"]]> {
  const parts: StreamPart[] = [];
  for await (const part of stream) {
    if (part.type === "error") throw part.error;
    if (part.type === "text-delta") ctx?.emit(part.delta);
    const last = parts.at(-1);
    const continues = last && "delta" in last && "delta" in part && last.type === part.type && last.id === part.id;
    if (continues && !part.providerMetadata) last.delta += part.delta;
    else if (part.type !== "raw" && part.type !== "ping") parts.push({ ...part });
  }
  const finish = parts.findLast((part) => part.type === "finish");
  // Detect a stream that was cut off. Providers emit a `finish` part even if the connection closes early, but that part then has
  // no finish reason and no token usage.
  const isCut = finish?.usage.outputTokens.total === undefined && ["other", "error"].includes(finish?.finishReason.unified ?? "");
  if (finish === undefined || (isCut && !finish.finishReason.raw))
    throw new TaskFailed("model_error", "the model's stream has ended early");
  return [parts, finish.usage];
}

/** Returns the most that the call can cost, if a budget or a quota needs to know. */
function estimateOf(ctx: Context, params: Params, price: Price | undefined, quota: string | undefined): Amounts | undefined {
  const isLimited = ctx.budgetUnits.some((unit) => unit === "tokens" || unit === "money");
  if (!isLimited && quota === undefined) return undefined;
  if (ctx.budgetUnits.includes("money") && price === undefined) {
    throw refusal("price_unknown", "the task's money is limited, so durableModel needs the model's price");
  }
  if (isLimited && params.maxOutputTokens === undefined) {
    throw refusal("cost_not_bounded", "the task's cost is limited, so each model call needs maxOutputTokens");
  }
  let files = 0;
  const withoutFiles = (_key: string, item: { type?: string } | null): unknown =>
    item?.type === "file" && ++files ? null : item;
  const text = JSON.stringify(pack([params.prompt, params.tools, params.responseFormat]), withoutFiles);
  const input = Math.ceil(Buffer.byteLength(text) / BYTES_PER_TOKEN) + files * FILE_TOKENS;
  const output = params.maxOutputTokens ?? OUTPUT_TOKENS;
  const money = price && Math.ceil(input * Math.max(price.input, price.cacheWrite ?? 0) + output * price.output);
  return { tokens: input + output, ...(money !== undefined && { money }) };
}

function costOf({ inputTokens, outputTokens }: Generated["usage"], price: Price | undefined): Amounts {
  const [{ total: input = 0, cacheRead = 0, cacheWrite = 0 }, { total: output = 0 }] = [inputTokens, outputTokens];
  if (price === undefined) return { tokens: input + output };
  const cached = cacheRead * (price.cacheRead ?? price.input) + cacheWrite * (price.cacheWrite ?? price.input);
  const money = Math.max(0, input - cacheRead - cacheWrite) * price.input + cached + output * price.output;
  // Remove floating-point error before rounding up. Otherwise, 100 tokens at a price of 1.1 would cost 111 millionths instead of
  // 110.
  return { tokens: input + output, money: Math.ceil(Number(money.toFixed(6))) };
}
