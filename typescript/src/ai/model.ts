// A middleware that makes each model call a step with its cost. The AI SDK sees a response only after it has been recorded.

import { type LanguageModelMiddleware, NoObjectGeneratedError, wrapLanguageModel } from "ai";
import type { Context } from "../agent/context.ts";
import { shared } from "../copies.ts";
import { type Amounts, fingerprint, HINTS, type Hints, scope } from "../replay/call.ts";
import { refusal, TaskFailed } from "../replay/failures.ts";
import { pack } from "../replay/values.ts";
import { currentDraft } from "../turns/draft.ts";
import { callsOf, exposeError, noteHandled, noteRequested } from "./calls.ts";
import { Meter, type ModelName, type RequestOptions, type Tokens, tokensIn } from "./costs.ts";
import { checkEnding, withStatus } from "./endings.ts";
import { checkModel, runRequest, type Send } from "./requests.ts";

type Arguments = Parameters<NonNullable<LanguageModelMiddleware["wrapGenerate"]>>[0];
type Params = Arguments["params"];
type Generated = Awaited<ReturnType<Arguments["doGenerate"]>>;
export type Model = Parameters<typeof wrapLanguageModel>[0]["model"];
export type StreamPart = Awaited<ReturnType<Arguments["doStream"]>>["stream"] extends ReadableStream<infer Part> ? Part : never;
type Finish = Extract<StreamPart, { type: "finish" }>;
type Part = Generated["content"][number] | StreamPart;

const FILE_TOKENS = 2_000;
/** The number of output tokens to reserve in a quota for a call without `maxOutputTokens`. */
const OUTPUT_TOKENS = 1_000;

/** The output that a provider is assumed to generate between a stop and the moment at which it notices the disconnect. */
const STOP_MARGIN_TOKENS = 50;
const RECEIVED_BYTES_PER_TOKEN = 4;

/** The arguments from which each durable model was made. */
export const wrappedModels = shared("ai.models", () => new WeakMap<object, { model: Model; options: ModelOptions }>());

/** Follows the streams of a chat turn's own model. Only `onResponse` is called again in a replay. */
export interface Listener {
  isStructured: boolean;
  onRequest(): void;
  onPart(part: StreamPart): void;
  onResponse(parts: StreamPart[]): void;
}

export interface ModelOptions extends RequestOptions {
  /** Whether a streamed call sends its text to the task's followers. The default is true. Turn it off for a sub-agent or a draft. */
  emit?: boolean;
  /**
   * By default, a stream that fails or is cancelled ends the attempt, because `streamText` would hide the error. Set this if your
   * code handles both cases.
   */
  handlesStreamErrors?: boolean;
}

/** Wraps a model so that each of its calls is a durable step. Call it inside the task function. */
export function durableModel(
  ctx: Context,
  model: Parameters<typeof wrapLanguageModel>[0]["model"],
  options: ModelOptions = {},
): ReturnType<typeof wrapLanguageModel> {
  checkModel("durableModel", model);
  return wrapModel(ctx, model, options);
}

export function wrapModel(
  ctx: Context,
  model: Model,
  options: ModelOptions,
  listener?: Listener,
): ReturnType<typeof wrapLanguageModel> {
  const middleware: LanguageModelMiddleware = {
    wrapGenerate: ({ model, params }) =>
      record(ctx, model, params, options, async (abortSignal) => {
        const { request, response, ...generated } = await model.doGenerate({ ...params, abortSignal });
        const { id, timestamp, modelId } = response ?? {};
        const check = (): void => checkEnding(generated.finishReason, generated.content, false);
        return [{ ...generated, response: { id, timestamp, modelId } }, tokensOf(generated.usage), check];
      }),
    async wrapStream({ model, params }) {
      const isStructured = params.responseFormat?.type === "json";
      const isSilent = options.emit === false || isStructured || currentDraft.getStore() !== undefined;
      if (listener) listener.isStructured = isStructured;
      const send: Send<StreamPart[]> = async (abortSignal) => {
        listener?.onRequest();
        const stop = watchForStop(ctx, model, params, options);
        try {
          const { stream } = await model.doStream({ ...params, abortSignal });
          const [parts, finish] = await collect(stream, (part) => {
            stop?.count(part);
            if (!abortSignal.aborted && options.emit !== false) listener?.onPart(part);
            if (part.type === "text-delta" && !isSilent) ctx.emit(part.delta);
          });
          return [parts, tokensOf(finish.usage), () => checkEnding(finish.finishReason, parts, listener !== undefined)];
        } finally {
          stop?.end();
        }
      };
      const parts = await record(ctx, model, params, options, send, (recorded) => listener?.onResponse(recorded)).catch(
        (error: unknown) => {
          const isOwnAbort = params.abortSignal?.aborted && !ctx.signal.aborted;
          if (!options.handlesStreamErrors && !isOwnAbort) exposeError(error);
          throw error;
        },
      );
      const start = (controller: ReadableStreamDefaultController<StreamPart>): void => {
        for (const part of parts) controller.enqueue(part);
        controller.close();
      };
      return { stream: new ReadableStream({ start }) };
    },
  };
  const wrapped = wrapLanguageModel({ model, middleware });
  wrappedModels.set(wrapped, { model, options });
  return wrapped;
}

/** Within a chat turn, makes a stop charge the current step's stream for its input, the received output and a margin. */
function watchForStop(
  ctx: Context,
  model: ModelName,
  params: Params,
  options: ModelOptions,
): { count(part: StreamPart): void; end(): void } | undefined {
  const draft = currentDraft.getStore();
  const { run, step } = scope.getStore() ?? {};
  if (draft === undefined || draft.options.stopChargesEstimate || step === undefined) return undefined;
  let deltas = 0;
  let bytes = 0;
  const cost = (): Amounts => {
    const { input } = mostTokens(params, false);
    const received = Math.max(deltas, Math.floor(bytes / RECEIVED_BYTES_PER_TOKEN));
    const output = Math.min(received + STOP_MARGIN_TOKENS, params.maxOutputTokens ?? Infinity);
    run?.attempt.updates.log(`a stopped call of ${model.modelId} was charged ${input} input and ${output} output tokens`, "info");
    return new Meter(ctx, model, options).costOf({ input, output });
  };
  const stream = { step, cost };
  step.call.openStreams ??= new Set();
  step.call.openStreams.add(stream);
  return {
    count(part) {
      step.signal.throwIfAborted(); // This closes the stream of a model that ignores its signal.
      if (!("delta" in part)) return;
      deltas++;
      bytes += Buffer.byteLength(part.delta);
    },
    end: () => step.call.openStreams?.delete(stream),
  };
}

async function record<T extends Part[] | { content: Part[] }>(
  ctx: Context,
  model: ModelName,
  params: Params,
  options: ModelOptions,
  send: Send<T>,
  onRecorded?: (response: T) => void,
): Promise<T> {
  const meter = new Meter(ctx, model, options);
  const estimate = meter.estimate(() => mostTokens(params, meter.isLimited));
  const { prompt, tools, responseFormat, abortSignal: signal } = params;
  const { pending, written } = callsOf(ctx);
  // A tool call with an invalid input never reaches its tool, but the model is told about it.
  for (const part of prompt.flatMap((message) => (message.role === "tool" ? message.content : []))) {
    if (part.type === "tool-result") noteHandled(part.toolCallId);
  }

  // Leave system messages out of the key, so that a deploy can change them without breaking replays. They are compared only to
  // tell apart concurrent calls with the same key.
  const key = keyOf(prompt);
  const hasTwin = Boolean(pending.get(key));
  const matchOf = (messages: Params["prompt"]): unknown =>
    hasTwin ? pack([model.modelId, messages, tools, responseFormat]) : null;
  const hints: Hints = {};
  if (written.size > 0) {
    const original = withWrittenInputs(prompt, written);
    hints.gist = [keyOf(original), matchOf(original)];
  }
  const structured: Structured = {};
  if (responseFormat?.type === "json") hints.isRejectedBy = rejectionOf(structured);

  pending.set(key, (pending.get(key) ?? 0) + 1);
  try {
    const request = { name: "model", modelId: model.modelId, meter, estimate, signal };
    const response = await runRequest(ctx, request, options, { key, match: matchOf(prompt), [HINTS]: hints }, send);
    onRecorded?.(response);
    const parts: Part[] = Array.isArray(response) ? response : response.content;
    for (const call of parts.filter((part) => part.type === "tool-call")) {
      if (!call.providerExecuted) noteRequested(ctx, call);
      else if (/search/i.test(call.toolName)) meter.noteProviderTool(call.toolName);
    }
    structured.text = parts.map(textOf).join("");
    return response;
  } finally {
    pending.set(key, (pending.get(key) ?? 1) - 1);
  }
}

function keyOf(prompt: Params["prompt"]): string {
  return fingerprint(pack(prompt.filter(({ role }) => role !== "system")), "a model call").slice(0, 12);
}

/** The AI SDK puts a tool's parsed input into the next prompt, and a default in the tool's schema can differ in a replay. */
function withWrittenInputs(prompt: Params["prompt"], written: Map<string, string[]>): Params["prompt"] {
  return prompt.map((message) => {
    if (message.role !== "assistant") return message;
    const content = message.content.map((part) =>
      part.type === "tool-call" ? { ...part, input: written.get(part.toolCallId)?.at(-1) ?? part.input } : part,
    );
    return { ...message, content };
  });
}

/** The text of a response that must be structured output, once it has arrived. */
interface Structured {
  text?: string;
}

function rejectionOf(response: Structured): Hints["isRejectedBy"] {
  return (thrown) => {
    const errors = [thrown, thrown instanceof Error ? thrown.cause : undefined];
    return errors.some((error) => NoObjectGeneratedError.isInstance(error) && (error.text ?? "") === response.text);
  };
}

function textOf(part: Part): string {
  if (part.type === "text") return part.text;
  return part.type === "text-delta" ? part.delta : "";
}

/**
 * Reads a streamed response to its end, and returns its parts and the one that finishes it. `onPart` gets each part as it arrives.
 * Consecutive deltas of the same text are merged into one part.
 */
async function collect(stream: ReadableStream<StreamPart>, onPart: (part: StreamPart) => void): Promise<[StreamPart[], Finish]> {
  const parts: StreamPart[] = [];
  for await (const part of stream) {
    if (part.type === "error") throw parts.some(isOutput) ? part.error : withStatus(part.error);
    onPart(part);
    const last = parts.at(-1);
    const continues = last && "delta" in last && "delta" in part && last.type === part.type && last.id === part.id;
    if (continues && !part.providerMetadata) last.delta += part.delta;
    else if (part.type !== "raw" && part.type !== "ping") parts.push({ ...part });
  }
  const finish = parts.findLast((part) => part.type === "finish");
  if (finish === undefined || isCutOff(finish)) throw new TaskFailed("model_error", "the model's stream has ended early");
  return [parts, finish];
}

function isOutput({ type }: StreamPart): boolean {
  return /^(?:text-|reasoning-|tool-|file$|source$)/.test(type);
}

/** Providers emit a `finish` part even if the connection closes early, but that part then has no reason from the model. */
function isCutOff({ finishReason: { unified, raw }, usage }: Finish): boolean {
  if (raw) return false;
  if (String(unified) === "interrupted") return true;
  return usage.outputTokens.total === undefined && (unified === "other" || unified === "error");
}

/** Returns the most tokens that the call can use. */
function mostTokens(params: Params, isLimited: boolean): Tokens {
  if (isLimited && params.maxOutputTokens === undefined) {
    throw refusal("cost_not_bounded", "the task's cost is limited, so each model call needs maxOutputTokens");
  }
  let files = 0;
  const withoutFiles = (_key: string, item: { type?: string } | null): unknown =>
    item?.type === "file" && ++files ? null : item;
  const text = JSON.stringify(pack([params.prompt, params.tools, params.responseFormat]), withoutFiles);
  return { input: tokensIn(text) + files * FILE_TOKENS, output: params.maxOutputTokens ?? OUTPUT_TOKENS };
}

function tokensOf(usage: Generated["usage"] | undefined): Tokens | undefined {
  const { total: input, cacheRead, cacheWrite } = usage?.inputTokens ?? {};
  const output = usage?.outputTokens.total;
  return input === undefined || output === undefined ? undefined : { input, output, cacheRead, cacheWrite };
}
