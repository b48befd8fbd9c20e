// Decides whether a tool call may run, by `toolApproval`, by the tool's `needsApproval`, or by asking a person.

import type { Tool, ToolApprovalConfiguration, ToolApprovalStatus, ToolSet } from "ai";
import type { Context } from "../agent/context.ts";
import { FOR_PAGE } from "../chat/reply.ts";
import { HINTS } from "../replay/call.ts";
import { refusal } from "../replay/failures.ts";
import { pack } from "../replay/values.ts";
import { cut } from "../turns/draft.ts";
import { jsonOf } from "../turns/memory.ts";

const PROMPT_CHARACTERS_MAX = 1_000;
const DECLINED = "The user has declined this call.";

export type ExecuteOptions = Parameters<NonNullable<Tool["execute"]>>[1];

export interface ApprovalOptions<Tools extends ToolSet = ToolSet, Runtime = unknown> {
  /** The AI SDK's option of the same name. Pass it here instead, so that the task waits for a `user-approval`. */
  toolApproval?: ToolApprovalConfiguration<NoInfer<Tools>, Runtime>;
  /** The `runtimeContext` that the functions in `toolApproval` get. */
  runtimeContext?: Runtime;
  /** Whether the user of a chat page can approve tool calls there. By default, approval requests appear only in the inbox. */
  asksPage?: boolean;
}

/** One call of a wrapped tool. */
export interface ToolCall {
  name: string;
  input: unknown;
  options: ExecuteOptions;
  /** The call's id on a chat page. Unlike the provider's id, it is unique. */
  shownId: string;
  /** The input as the model has written it, if a wrapped model has made the call. */
  written: string | undefined;
  signal: AbortSignal | undefined;
}

/** Returns the reason why the call must not run, or nothing if it may. */
export async function refusalOf(
  ctx: Context,
  tools: ToolSet,
  call: ToolCall,
  settings: ApprovalOptions,
  ask: (reason?: string) => Promise<unknown>,
): Promise<string | undefined> {
  const status = await statusOf(ctx, tools, call, settings);
  const { type, reason } = typeof status === "object" ? status : { type: status, reason: undefined };
  if (type === "denied") return reason ?? "This call is not allowed.";
  if (type === undefined || type === "approved" || type === "not-applicable") return undefined;
  return (await ask(reason)) ? undefined : DECLINED;
}

export function askPerson(ctx: Context, call: ToolCall, settings: ApprovalOptions, reason?: string): Promise<unknown> {
  const { name, input, shownId, written, signal } = call;
  const key = call.options.toolCallId;
  const prompt = `Call ${name} with ${shown(input)}?${reason ? ` ${reason}` : ""}`;
  const hints = {
    hasOptionalSignal: true,
    gist: written && [name, key, written],
    shownName: settings.asksPage ? FOR_PAGE + shownId : name,
  };
  const question = { name: settings.asksPage ? FOR_PAGE + key : name, key, match: pack(input), schema: { type: "boolean" } };
  const options = { ...question, signal, [HINTS]: hints };
  return ctx.ask(prompt, options);
}

/** Returns a tool's input as a question shows it. */
export function shown(input: unknown): string {
  return input === undefined ? "" : cut(jsonOf(input), PROMPT_CHARACTERS_MAX);
}

/** Applies the same precedence as the AI SDK. A function runs as a step, because it may do I/O. */
async function statusOf(
  ctx: Context,
  tools: ToolSet,
  { name, input, options, signal }: ToolCall,
  settings: ApprovalOptions,
): Promise<ToolApprovalStatus> {
  const { toolApproval = {} } = settings;
  const { toolCallId, messages, context } = options;
  const stepOptions = { key: toolCallId, signal, [HINTS]: { isOrdered: true, hasOptionalSignal: true } };
  if (typeof toolApproval === "function") {
    const toolCall = { type: "tool-call", toolCallId, toolName: name, input } as const;
    const given = withRuntimeContext({ toolCall, tools, toolsContext: { [name]: context }, messages }, settings);
    return ctx.step(`${name} approval`, () => toolApproval(given), stepOptions);
  }
  const rule = Object.hasOwn(toolApproval, name) ? toolApproval[name] : undefined;
  if (typeof rule === "function") {
    const given = withRuntimeContext({ toolCallId, messages, toolContext: context as never }, settings);
    return ctx.step(`${name} approval`, () => rule(input, given), stepOptions);
  }
  if (rule) return rule;
  const { needsApproval } = tools[name] as Tool;
  if (typeof needsApproval !== "function") return needsApproval ? "user-approval" : undefined;
  const isNeeded = await ctx.step(
    `${name} needs approval`,
    async () => Boolean(await needsApproval(input, options)),
    stepOptions,
  );
  return isNeeded ? "user-approval" : undefined;
}

/** A tool cannot see the AI SDK's `runtimeContext`. Reading a missing one fails, because `undefined` could skip an approval. */
function withRuntimeContext<Given extends object>(given: Given, settings: ApprovalOptions): Given & { runtimeContext: unknown } {
  return {
    ...given,
    get runtimeContext(): unknown {
      if ("runtimeContext" in settings) return settings.runtimeContext;
      throw refusal("invalid_option", "a function in toolApproval reads runtimeContext. Pass that to durableTools too");
    },
  };
}
