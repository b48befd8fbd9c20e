// What the wrappers of models and tools remember about a task's calls. A replay builds the same state again.

import type { Context } from "../agent/context.ts";
import { shared } from "../copies.ts";
import { expose, scope } from "../replay/call.ts";
import { currentDraft } from "../turns/draft.ts";

export interface Calls {
  /** The number of pending model calls, by a hash of their messages. */
  pending: Map<string, number>;
  /** The inputs that the model has written for each tool call's id, before a schema added its defaults. */
  written: Map<string, string[]>;
  /** How many calls with each id have reached their tool. Some providers use an id again. */
  started: Map<string, number>;
  /** The names of the wrapped tools. */
  tools: Set<string>;
  /**
   * The latest call of a tool in `effects`. The next such call waits for it, because effects with the same name and key cannot
   * overlap. The tool call's id cannot be the key: a model retries with a new id, so the retry would look like another effect.
   */
  lastEffect: Promise<unknown>;
}

const all = shared("ai.calls", () => new WeakMap<object, Calls>());

/** Returns the state of the task function, or that of the current step, because a replay does not repeat the calls in a step. */
export function callsOf(ctx: Context): Calls {
  const owner = scope.getStore()?.step ?? ctx;
  let calls = all.get(owner);
  if (calls === undefined) {
    calls = { pending: new Map(), written: new Map(), started: new Map(), tools: new Set(), lastEffect: Promise.resolve() };
    all.set(owner, calls);
  }
  return calls;
}

/** Notes a tool call in a model's response. The task gets a warning if it completes before `noteHandled` is called for it. */
export function noteRequested(ctx: Context, call: { toolCallId: string; toolName: string; input: string }): void {
  const { written, tools } = callsOf(ctx);
  written.set(call.toolCallId, [...(written.get(call.toolCallId) ?? []), call.input]);
  if (!tools.has(call.toolName)) return;
  const message =
    `the model has called the tool ${JSON.stringify(call.toolName)}, which has not run, and nobody was asked about it. ` +
    "If it needs an approval, pass toolApproval to durableTools instead of the AI SDK.";
  scope.getStore()?.run.warningsAtEnd.set(call.toolCallId, { code: "tool_not_called", message });
}

/** Fails the current step, chat reply or attempt with an error that the AI SDK would swallow. */
export function exposeError(error: unknown): void {
  const draft = scope.getStore()?.step ? undefined : currentDraft.getStore();
  if (draft === undefined) expose(error);
  else draft.hidden ??= { error };
}

export function noteHandled(toolCallId: string): void {
  scope.getStore()?.run.warningsAtEnd.delete(toolCallId);
}
