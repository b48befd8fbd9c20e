// The AI SDK agent of this folder's test. The test serves its model and does the work of its tools.

import { createAnthropic } from "@ai-sdk/anthropic";
import { createOpenAI } from "@ai-sdk/openai";
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { isStepCount, type ModelMessage, streamText, tool } from "ai";
import { z } from "zod";
import { Agent, type Context } from "../../src/agent/index.ts";
import { type ChatData, chatTurn, durableModel } from "../../src/ai/index.ts";

interface Data extends ChatData {
  processor?: "act" | "summarise" | "mask" | "reject";
  provider?: string;
  promptVersion?: number;
  hasFewerTools?: boolean;
  turns?: number;
  windowStep?: number;
  title?: boolean;
  stopChargesEstimate?: boolean;
  before?: boolean;
  after?: boolean;
}

const baseURL = String(process.env.OPENAI_BASE_URL);
const model = createOpenAICompatible({ name: "test", baseURL })("gpt-4o");
const MODELS = new Map([
  ["anthropic", createAnthropic({ baseURL: `${baseURL}/v1`, apiKey: "none" })("claude-sonnet-5-5") as unknown as typeof model],
  ["openai", createOpenAI({ baseURL })("gpt-5")],
  ["gemini", createOpenAICompatible({ name: "google", baseURL })("gemini-3-pro")],
]);
const inputSchema = z.object({ order: z.number() });

async function chat(ctx: Context, data: Data) {
  const settings = { instructions: `Chat ${ctx.session.id} ${data.promptVersion ?? 0}`, maxOutputTokens: 2_000 };
  const delegate = async (prompt: string) => streamText({ ...settings, model: durableModel(ctx, model), prompt }).text;
  const work = async (name: string, signal?: AbortSignal) => {
    const body = JSON.stringify({ session: ctx.session.id, tool: name, sdk: import.meta.resolve("../../src") });
    return (await fetch(`${baseURL}/tool`, { method: "POST", body, signal })).text();
  };
  const toolNamed = (name: string) => tool({ inputSchema, execute: (_input, { abortSignal }) => work(name, abortSignal) });
  const cite = () => {
    ctx.emit({ type: "source-url", sourceId: "1", url: "https://example.com/returns", title: "Returns" }, { kind: "ui" });
    return "30 days";
  };
  const processors = {
    act: async (messages: ModelMessage[]) => {
      await ctx.effect("audit", () => work("audit"));
      return messages;
    },
    summarise: async (messages: ModelMessage[]): Promise<ModelMessage[]> => [
      { role: "system", content: await delegate(`Summarise ${messages.length} messages.`) },
      ...messages.slice(-1),
    ],
    reject: () => Promise.reject(new Error("The guardrail has tripped.")),
    mask: (messages: ModelMessage[]) =>
      messages.map((message) => ({ ...message, content: JSON.parse(JSON.stringify(message.content).replace("4111", "****")) })),
  };
  if (data.before) await ctx.step("before", () => work("before"));
  const reply = await chatTurn(ctx, data, {
    ...settings,
    model: MODELS.get(data.provider ?? "") ?? model,
    attempts: 1,
    stopWhen: isStepCount(30),
    tools: {
      lookup: toolNamed("lookup"),
      refund: toolNamed("refund"),
      credit: toolNamed("credit"),
      escalate: tool({ inputSchema, execute: () => ctx.ask("May we?", { name: "manager" }) }),
      cite: tool({ inputSchema, execute: cite }),
      ...(!data.hasFewerTools && { consult: tool({ inputSchema, execute: () => delegate("Is this fraud?") }) }),
    },
    toolApproval: { refund: "user-approval", credit: "user-approval" },
    effects: ["refund", "credit"],
    unrecordedTools: ["escalate"],
    asksPage: ["refund"],
    outputs: ["refund"],
    turns: data.turns,
    ...(data.windowStep && { windowStep: data.windowStep }),
    stopChargesEstimate: data.stopChargesEstimate,
    prepareStep: async ({ messages }) => data.processor && { messages: await processors[data.processor](messages) },
  });
  if (data.title) await delegate("Write a title.");
  if (data.after) await ctx.step("after", () => work("after"));
  return reply;
}

await new Agent({ slots: 32 }).task("ai-sdk", chat).run();
