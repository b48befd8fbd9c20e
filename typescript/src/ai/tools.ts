// Makes each call of a tool a step, and each approval a question.

import type { InferToolInput, InferToolOutput, Tool, ToolSet } from "ai";
import type { Context } from "../agent/context.ts";
import { shared } from "../copies.ts";
import { isRecord } from "../json.ts";
import { fingerprint, HINTS, scope } from "../replay/call.ts";
import { refusal, TaskFailed } from "../replay/failures.ts";
import type { Step } from "../replay/steps.ts";
import { pack, unpack } from "../replay/values.ts";
import { currentDraft, shortened } from "../turns/draft.ts";
import { type ApprovalOptions, askPerson, type ExecuteOptions, refusalOf, shown, type ToolCall } from "./approvals.ts";
import { callsOf, exposeError, noteHandled } from "./calls.ts";

const SHOWN_CHARACTERS_MAX = 10_000;

export const wrappedTools = shared("ai.tools", () => new WeakSet<object>());

/** The model cannot work around these errors, so they fail the task. */
const FATAL =
  /^(budget_exhausted|price_unknown|cost_not_bounded|not_durable|not_json|unknown_quota|invalid_(option|name|cost|event))$/;

/** The options of a tool that must not run twice. */
export interface ToolEffect<Input = unknown, Output = unknown> {
  /** Returns what the call is about, such as the order. An unknown outcome then concerns only calls with the same key. */
  key?(input: Input): string | number;
  /** Returns the output of an earlier call that has done this work, `false` if there is none, or `undefined` to ask a person. */
  verify?(input: Input, step: Step): Output | false | null | undefined | PromiseLike<Output | false | null | undefined>;
}

/** The options of `durableTools` that do not depend on the types of the tools. */
export interface ToolOptions<Name extends string = string> extends Pick<ApprovalOptions, "asksPage"> {
  /** The names of the tools that must not run twice. */
  effects?: readonly Name[];
}

/** All options of `durableTools`. */
export interface ToolSetOptions<Name extends string = string, Tools extends ToolSet = ToolSet, Runtime = unknown>
  extends ApprovalOptions<Tools, Runtime> {
  /**
   * The tools that must not run twice, as a list of names or with options for each. If the outcome of a call is unknown, `verify`
   * or a person decides before the tool runs again.
   */
  effects?: readonly Name[] | { [One in Name]?: ToolEffect<InferToolInput<Tools[One]>, InferToolOutput<Tools[One]>> };
  /** The tools that do not become steps, so that they can wait, ask and start children. Their code runs again in every replay. */
  unrecordedTools?: readonly Name[];
}

/**
 * Wraps tools so that each call is a durable step. A call that needs an approval first asks a person. Call it inside the task
 * function.
 */
export function durableTools<Tools extends ToolSet, Runtime = unknown>(
  ctx: Context,
  tools: Tools,
  options: ToolSetOptions<NoInfer<keyof Tools & string>, NoInfer<Tools>, Runtime> = {},
): Tools {
  const general = { ...options } as ToolSetOptions;
  return wrapTools(ctx, tools, general, { viewOf: (call) => emittingView(ctx, call, general) });
}

/** Shows the progress of one tool call to people, and asks them for its approval. */
export interface CallView {
  ask(reason?: string): Promise<unknown>;
  /** Returns the error that the model gets. */
  onDenied(reason: string): unknown;
  onStart?(): void;
  onError(): void;
  onOutput(output: unknown): void | Promise<void>;
}

export interface Viewer {
  viewOf(call: ToolCall, tool: Tool): CallView;
}

function emittingView(ctx: Context, call: ToolCall, settings: ApprovalOptions): CallView {
  const show = (state: string, fields: object = {}): void => {
    if (currentDraft.getStore() !== undefined) return;
    const input = shortened(call.input, SHOWN_CHARACTERS_MAX);
    ctx.emit({ type: `tool-${call.name}`, toolCallId: call.shownId, input, state, ...fields }, { kind: "ui" });
  };
  show("input-available");
  return {
    ask: (reason) => askPerson(ctx, call, settings, reason),
    onDenied(reason) {
      show("output-denied");
      return new TaskFailed("declined", reason, { retryable: false });
    },
    onError: () => show("output-error"),
    onOutput: (output) => show("output-available", { output: shortened(output, SHOWN_CHARACTERS_MAX) }),
  };
}

export function wrapTools<Tools extends ToolSet>(ctx: Context, tools: Tools, settings: ToolSetOptions, viewer: Viewer): Tools {
  const { effects: given = [] } = settings;
  const effects = new Map<string, ToolEffect | undefined>(
    Array.isArray(given) ? given.map((name) => [name, {}]) : Object.entries(given),
  );
  const unknown = [...effects.keys()].find((name) => !tools[name]?.execute);
  if (unknown !== undefined)
    throw refusal("invalid_option", `effects names ${unknown}, but no such tool has an execute function`);

  const unrecorded = new Set(settings.unrecordedTools);
  const misplaced = [...unrecorded].find((name) => effects.has(name) || !tools[name]?.execute);
  if (misplaced !== undefined)
    throw refusal("invalid_option", `unrecordedTools names ${misplaced}, which is in effects or has no execute function`);

  function wrap(name: string, tool: Tool): Tool {
    const { execute } = tool;
    if (execute === undefined) return tool;
    callsOf(ctx).tools.add(name);

    async function run(call: ToolCall): Promise<unknown> {
      if (unrecorded.has(name)) return lastOf(execute?.call(tool, call.input, call.options));
      const work = async ({ signal }: Step): Promise<unknown> =>
        packOutput(await lastOf(execute?.call(tool, call.input, { ...call.options, abortSignal: signal })));
      const effect = effects.get(name);
      if (effect !== undefined) return unpack(await runEffect(ctx, call, effect, work));
      // Identify the step by the tool call's id and not by its input, because a schema's defaults can differ in a replay.
      const identity = { key: call.options.toolCallId, signal: call.signal, [HINTS]: { isOrdered: true } };
      return unpack(await ctx.step(name, work, identity));
    }

    async function showAndRun(input: unknown, options: ExecuteOptions): Promise<unknown> {
      const call = begin(ctx, name, input, options);
      const view = viewer.viewOf(call, tool);
      const showError = (error: unknown): never => {
        view.onError();
        throw error;
      };
      const reason = await refusalOf(ctx, tools, call, settings, view.ask).catch(showError);
      if (reason !== undefined) throw view.onDenied(reason);
      view.onStart?.();
      const output = await run(call).catch(showError);
      await view.onOutput(output);
      return output;
    }

    const exposing = (input: unknown, options: ExecuteOptions): Promise<unknown> =>
      showAndRun(input, options).catch((error: unknown) => {
        if (error instanceof TaskFailed && !error.retryable && FATAL.test(error.code)) exposeError(error);
        throw error;
      });
    const wrapped = { ...tool, needsApproval: undefined, execute: exposing } as Tool;
    wrappedTools.add(wrapped);
    return wrapped;
  }

  return Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, wrap(name, tool as Tool)])) as Tools;
}

function begin(ctx: Context, name: string, input: unknown, options: ExecuteOptions): ToolCall {
  const { toolCallId, abortSignal } = options;
  const { started, written } = callsOf(ctx);
  const earlier = started.get(toolCallId) ?? 0;
  started.set(toolCallId, earlier + 1);
  noteHandled(toolCallId);
  const shownId = earlier === 0 ? toolCallId : `${toolCallId}-${earlier + 1}`;
  const signal = scope.getStore()?.step ? undefined : abortSignal;
  return { name, input, options, shownId, written: written.get(toolCallId)?.[earlier], signal };
}

function runEffect(ctx: Context, call: ToolCall, effect: ToolEffect, work: (step: Step) => Promise<unknown>): Promise<unknown> {
  const { name, input, written, signal } = call;
  const verify = async (step: Step): Promise<unknown> => packOutput(await effect.verify?.(input, step));
  const inputs = { shown: shown(input), digest: fingerprint(parsed(written) ?? pack(input), `the tool ${name}`) };
  const options = { key: effect.key?.(input), match: call.options.toolCallId, signal, verify, [HINTS]: { inputs } };
  const calls = callsOf(ctx);
  const result = calls.lastEffect.then(() => {
    ctx.signal.throwIfAborted();
    return ctx.effect(name, work, options);
  });
  calls.lastEffect = result.catch(() => {});
  return result;
}

function packOutput(output: unknown): unknown {
  return pack(output, { isOutput: true });
}

export function parsed(json = ""): unknown {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

/** Returns a tool's final output. If the tool yields preliminary outputs as an async iterable, this is the last value. */
async function lastOf(output: unknown): Promise<unknown> {
  if (!isRecord(output) || !(Symbol.asyncIterator in output)) return output;
  let last: unknown;
  for await (last of output as AsyncIterable<unknown>);
  return last;
}
