// Runs `streamText` as one turn of a chat. The rules of a turn are in ../turns.

import { type ModelMessage, type OutputInterface, streamText, type ToolSet } from "ai";
import type { Context } from "../agent/context.ts";
import { refusal } from "../replay/failures.ts";
import { isPackedBytes, pack, unpack } from "../replay/values.ts";
import type { Draft, TurnOptions } from "../turns/draft.ts";
import { replaced } from "../turns/files.ts";
import { newPart } from "../turns/memory.ts";
import type { ChatData, ChatMessage } from "../turns/records.ts";
import { type Respond, runTurn } from "../turns/turn.ts";
import type { RequestOptions } from "./costs.ts";
import { FORMAT, withoutFinalReasoning } from "./format.ts";
import { type Model, wrapModel, wrappedModels } from "./model.ts";
import { checkModel } from "./requests.ts";
import { Speaker } from "./speaker.ts";
import { type ToolSetOptions, wrappedTools, wrapTools } from "./tools.ts";

type Runtime = Record<string, unknown>;
type StreamOptions<Tools extends ToolSet = ToolSet, Own extends Runtime = Runtime> = Parameters<
  typeof streamText<Tools, Own, OutputInterface>
>[0];

/** The options of `streamText` without `prompt`, `messages` and `timeout`, together with `TurnOptions`, `RequestOptions`, `effects` and `unrecordedTools`. */
export type ChatTurnOptions<Tools extends ToolSet = ToolSet, Own extends Runtime = Runtime> = Omit<
  StreamOptions<Tools, Own>,
  "model" | "tools" | "prompt" | "messages" | "timeout"
> & { model: Model; tools?: Tools } & RequestOptions &
  NoInfer<TurnOptions<keyof Tools & string> & Pick<ToolSetOptions<keyof Tools & string, Tools>, "effects" | "unrecordedTools">>;

/** Marks the messages of a turn's history. A spread copies it, so it still identifies a message that `prepareStep` has edited. */
const EARLIER = Symbol("earlier");

/**
 * Replies to a chat message with `streamText`, streams the reply, and stores the turn in its session. Pass the plain model and
 * tools, which it makes durable.
 *
 * Returns the reply, which the task should return. After a stop, an error or an exhausted budget, `metadata.ended` has the reason.
 */
export async function chatTurn<Tools extends ToolSet, Own extends Runtime = Runtime>(
  ctx: Context,
  data: ChatData,
  options: ChatTurnOptions<Tools, Own>,
): Promise<ChatMessage> {
  const general = options as unknown as ChatTurnOptions;
  check(general);
  const respond: Respond = async (draft, history, prompt) => {
    const earlier = (unpack(history) as ModelMessage[]).map((message) => ({ ...message, [EARLIER]: true }));
    return streamReply(ctx, draft, [...earlier, ...(prompt as ModelMessage[])], general);
  };
  return runTurn(ctx, data, FORMAT, respond, general);
}

function check(options: ChatTurnOptions): void {
  const { model, tools = {}, outputs = [], asksPage = [] } = options;
  checkModel("chatTurn", model);
  if ("prompt" in options || "messages" in options) {
    throw refusal("invalid_option", "chatTurn passes the messages to the model itself. Use instructions or prepareStep");
  }
  if ("timeout" in options) {
    throw refusal("invalid_option", "a replay cannot repeat timeout. Use timeoutMs, or abortSignal: ctx.timeout(ms)");
  }
  if (!Array.isArray(outputs) || !Array.isArray(asksPage)) {
    throw refusal("invalid_option", 'outputs and asksPage must be lists of tools, such as ["refund"]');
  }
  for (const [name, tool] of Object.entries(tools)) {
    if (wrappedTools.has(tool))
      throw refusal("invalid_option", `chatTurn makes the tool ${name} durable itself. Remove durableTools`);
  }
}

async function remember(given: ModelMessage[], final: ModelMessage[]): ReturnType<Respond> {
  const isEarlier = (message: ModelMessage): boolean => EARLIER in message;
  const [messages, restarts] = newPart(given.filter(isEarlier).length, final, isEarlier);
  const items = await replaced(pack(messages) as unknown[], (part) => (isPackedBytes(part) ? unpack(part) : undefined));
  return [items, restarts];
}

/** Returns what to remember of the final history, as `prepareStep` has left it. */
async function streamReply(ctx: Context, draft: Draft, messages: ModelMessage[], options: ChatTurnOptions): ReturnType<Respond> {
  const { turns, windowStep, outputs, asksPage, stopChargesEstimate, effects, unrecordedTools, toolApproval, ...others } =
    options;
  const { price, prices, quota, attempts, timeoutMs, ...settings } = others;
  const speaker = new Speaker(ctx, draft);
  const wrap = (chosen: Model): Model => {
    checkModel("prepareStep", chosen);
    const durable = wrappedModels.get(chosen);
    const ownPrice = chosen.modelId === settings.model.modelId ? price : undefined;
    return wrapModel(
      ctx,
      durable?.model ?? chosen,
      { price: ownPrice, prices, quota, attempts, timeoutMs, ...durable?.options },
      speaker,
    );
  };
  const model = wrap(settings.model);
  const toolOptions = { effects, unrecordedTools, toolApproval, runtimeContext: settings.runtimeContext };
  // The AI SDK reports a tool's error to the model and continues, even if that error is a stop or an exhausted budget.
  const checkNotEnded = (): void => {
    ctx.signal.throwIfAborted();
    settings.abortSignal?.throwIfAborted();
    if (draft.hidden) throw draft.hidden.error;
  };
  let sent = messages;
  const result = streamText({
    onError: () => {},
    ...settings,
    model,
    messages,
    allowSystemInMessages: true, // A stored summary can be a system message.
    tools: wrapTools(ctx, settings.tools ?? {}, toolOptions as ToolSetOptions, speaker),
    async prepareStep(step) {
      checkNotEnded();
      const prepared = await settings.prepareStep?.({ ...step, model: settings.model });
      checkNotEnded();
      sent = prepared?.messages ?? step.messages;
      draft.beginRequest(() => remember(messages, sent));
      toolOptions.runtimeContext = prepared?.runtimeContext ?? step.runtimeContext;
      return { ...prepared, model: prepared?.model === undefined ? model : wrap(prepared.model as Model) };
    },
  });
  for await (const part of result.fullStream) {
    if (part.type === "error") draft.hidden ??= { error: part.error };
    if (part.type === "tool-error") speaker.onRejected(part.toolCallId, part.error);
  }
  checkNotEnded();
  const unanswered = [...draft.calls.values()].find(({ state }) => state === "requested");
  if (unanswered)
    throw refusal("invalid_option", `the tool ${unanswered.tool} has not run. In chatTurn, a tool needs an execute function`);
  if (speaker.isStructured) draft.addOutput(await result.output);
  const responses = (await result.steps).at(-1)?.response.messages ?? [];
  return remember(messages, [...sent, ...withoutFinalReasoning(responses)]);
}
