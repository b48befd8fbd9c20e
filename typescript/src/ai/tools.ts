// Makes each call of a tool a step, and each approval a question.

import type { Tool, ToolSet } from "ai";
import type { Context } from "../agent/context.ts";
import { FOR_PAGE } from "../chat/reply.ts";
import { isRecord } from "../json.ts";
import { expose, scope } from "../replay/call.ts";
import { refusal, TaskFailed } from "../replay/failures.ts";
import { pack, unpack } from "./values.ts";

const SHOWN_CHARACTERS_MAX = 10_000;
const PROMPT_CHARACTERS_MAX = 1_000;

/** The model cannot work around these errors, so they fail the task. */
const FATAL =
  /^(budget_exhausted|price_unknown|cost_not_bounded|not_durable|not_json|unknown_quota|invalid_(option|name|cost|event))$/;

type Options = Parameters<NonNullable<Tool["execute"]>>[1];

/**
 * For each task, the promise of its latest call to a tool listed in `effects`. The next such call waits for it, because effects
 * with the same name need different keys to run concurrently, and these have no key. The tool call's id cannot be the key: a
 * model retries with a new id, so the retry would not be recognized as the same effect.
 */
const lastEffects = new WeakMap<Context, Promise<unknown>>();

export interface ToolOptions<Name extends string = string> {
  /** The tools that must not run twice. If the outcome of a call is unknown, a person decides before the tool runs again. */
  effects?: readonly Name[];
  /** Whether the user of a chat page can approve tool calls there. By default, approval requests appear only in the inbox. */
  asksPage?: boolean;
}

/**
 * Wraps tools so that each call is a durable step. A tool with `needsApproval` first asks a person. Call it inside the task
 * function.
 */
export function durableTools<Tools extends ToolSet>(
  ctx: Context,
  tools: Tools,
  { effects = [], asksPage = false }: ToolOptions<keyof Tools & string> = {},
): Tools {
  const unknown = effects.find((name) => !tools[name]?.execute);
  if (unknown !== undefined)
    throw refusal("invalid_option", `effects names ${unknown}, but no such tool has an execute function`);

  function wrap(name: string, tool: Tool): Tool {
    const { execute, needsApproval } = tool;
    if (execute === undefined) return tool;

    async function isDeclined(input: unknown, options: Options): Promise<boolean> {
      const key = options.toolCallId;
      const check = typeof needsApproval === "function" && (async () => Boolean(await needsApproval(input, options)));
      if (!(check ? await ctx.step(`${name} needs approval`, check, { key }) : needsApproval)) return false;
      const shown = JSON.stringify(input) ?? "";
      const prompt = `Call ${name} with ${shown.length > PROMPT_CHARACTERS_MAX ? `${shown.slice(0, PROMPT_CHARACTERS_MAX)}… (cut)` : shown}?`;
      const question = { name: asksPage ? FOR_PAGE + key : name, key, match: pack(input), schema: { type: "boolean" } };
      return !(await ctx.ask(prompt, question));
    }

    async function run(input: unknown, options: Options): Promise<unknown> {
      const work = async ({ signal }: { signal: AbortSignal }): Promise<unknown> =>
        pack(await lastOf(execute?.call(tool, input, { ...options, abortSignal: signal })));
      // Identify the step by the tool call's id and not by its input, because a schema's defaults can differ in a replay.
      const { toolCallId, abortSignal } = options;
      const signal = scope.getStore()?.step ? undefined : abortSignal;
      if (!effects.includes(name)) return unpack(await ctx.step(name, work, { key: toolCallId, signal }));
      const call = Promise.resolve(lastEffects.get(ctx)).then(() => {
        ctx.signal.throwIfAborted();
        return ctx.effect(name, work, { match: toolCallId, signal });
      });
      lastEffects.set(
        ctx,
        call.catch(() => {}),
      );
      return unpack(await call);
    }

    async function showAndRun(input: unknown, options: Options): Promise<unknown> {
      const show = (state: string, fields: object = {}): void =>
        ctx.emit(
          { type: `tool-${name}`, toolCallId: options.toolCallId, input: shortened(input), state, ...fields },
          { kind: "ui" },
        );
      show("input-available");
      if (await isDeclined(input, options)) {
        show("output-denied");
        throw new TaskFailed("declined", "The user has declined this call.", { retryable: false });
      }
      const output = await run(input, options).catch((error: unknown) => {
        show("output-error");
        throw error;
      });
      show("output-available", { output: shortened(output) });
      return output;
    }

    const exposing = (input: unknown, options: Options): Promise<unknown> =>
      showAndRun(input, options).catch((error: unknown) => {
        if (error instanceof TaskFailed && !error.retryable && FATAL.test(error.code)) expose(error);
        throw error;
      });
    return { ...tool, needsApproval: undefined, execute: exposing } as Tool;
  }

  return Object.fromEntries(Object.entries(tools).map(([name, tool]) => [name, wrap(name, tool as Tool)])) as Tools;
}

/** Returns a tool's final output. If the tool yields preliminary outputs as an async iterable, this is the last value. */
async function lastOf(output: unknown): Promise<unknown> {
  if (!isRecord(output) || !(Symbol.asyncIterator in output)) return output;
  let last: unknown;
  for await (last of output as AsyncIterable<unknown>);
  return last;
}

/** Returns a copy of the value for an output event. A value that is too large becomes a truncated string. */
function shortened(value: unknown): unknown {
  const text = JSON.stringify(value, (_key, item) => (typeof item === "bigint" ? String(item) : item)) ?? "null";
  return text.length > SHOWN_CHARACTERS_MAX ? `${text.slice(0, SHOWN_CHARACTERS_MAX)}… (cut)` : JSON.parse(text);
}
