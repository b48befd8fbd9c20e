// Runs one request to a model as a step, and charges it.

import type { Context } from "../agent/context.ts";
import { type Amounts, type HintedOptions, scope } from "../replay/call.ts";
import { refusal } from "../replay/failures.ts";
import { pack, unpack } from "../replay/values.ts";
import { isIncompleteCall } from "../turns/refusals.ts";
import type { Meter, RequestOptions, Tokens } from "./costs.ts";

/** `check` throws if the response must not be used. It runs after the response has been charged. */
export type Send<T> = (signal: AbortSignal) => Promise<[response: T, tokens: Tokens | undefined, check?: () => void]>;

interface Request {
  /** The step's name. */
  name: string;
  modelId: string;
  meter: Meter;
  estimate: Amounts | undefined;
  /** The caller's `abortSignal`. */
  signal: AbortSignal | undefined;
}

/** Returns the recorded response. `identity` has the options by which a replay finds the step's record. */
export async function runRequest<T>(
  ctx: Context,
  { name, modelId, meter, estimate, signal }: Request,
  { quota, attempts = 3, timeoutMs }: RequestOptions,
  identity: HintedOptions,
  send: Send<T>,
): Promise<T> {
  // Stop here if the task was cancelled. The AI SDK treats a cancelled tool as an ordinary error, and would call the model again.
  // After a chat turn has returned, the error would discard the reply that it has kept.
  if (!scope.getStore()?.run.hasReplied) ctx.signal.throwIfAborted();
  const isNested = scope.getStore()?.step !== undefined;
  let incomplete: unknown;
  const work = async (step: { signal: AbortSignal }): Promise<unknown> => {
    // The same limit would probably cut the response again, so only another attempt of the task pays for a new request.
    if (incomplete !== undefined) {
      meter.charge({ input: 0, output: 0 });
      throw incomplete;
    }
    const running = scope.getStore()?.step;
    const notes = isNested ? {} : (running?.call.entry.notes ?? {});
    const model = modelId.slice(0, 100);
    Object.assign(notes, { model });
    if (running) running.costNotes = { model };
    try {
      const [response, tokens, check] = await send(isNested && signal ? AbortSignal.any([step.signal, signal]) : step.signal);
      if (tokens !== undefined) meter.charge(tokens);
      Object.assign(notes, { input_tokens: tokens?.input, output_tokens: tokens?.output });
      check?.();
      return pack(response);
    } catch (error) {
      if (isIncompleteCall(error)) incomplete = error;
      throw meter.failure(error);
    }
  };
  // A request inside another step gets no record of its own. Passing an estimate, even an empty one, makes the SDK charge its
  // cost immediately, so the cost is not lost if the outer step never finishes.
  const own = isNested ? { estimate: estimate ?? {} } : { ...identity, signal, estimate };
  return unpack(await ctx.step(name, work, { attempts, timeoutMs, quota, ...own })) as T;
}

export function checkModel(wrapper: string, model: unknown): void {
  if (typeof model !== "string") return;
  throw refusal("invalid_option", `${wrapper} needs a model, got the name "${model}". Get it from a provider, such as gateway`);
}
