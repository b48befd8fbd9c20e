// The AI SDK agent of this folder's test. The test serves its model and does the work of its tools.

import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { isStepCount, type ModelMessage, streamText, tool } from "ai";
import { z } from "zod";
import { Agent, type Context } from "../../src/agent/index.ts";
import { type ChatData, chatTurn, durableModel } from "../../src/ai/index.ts";

interface Data extends ChatData {
  processor?: "summarise" | "mask" | "reject";
  turns?: number;
  stopChargesEstimate?: boolean;
  before?: boolean;
  after?: boolean;
}

const baseURL = String(process.env.OPENAI_BASE_URL);
const model = createOpenAICompatible({ name: "test", baseURL })("gpt-4o");
const inputSchema = z.object({ order: z.number() });

async function chat(ctx: Context, data: Data) {
  const settings = { instructions: `Chat ${ctx.session.id}`, maxOutputTokens: 2_000 };
  const delegate = async (prompt: string) => streamText({ ...settings, model: durableModel(ctx, model), prompt }).text;
  const work = async (name: string, signal?: AbortSignal) => {
    const body = JSON.stringify({ session: ctx.session.id, tool: name });
    return (await fetch(`${baseURL}/tool`, { method: "POST", body, signal })).text();
  };
  const toolNamed = (name: string) => tool({ inputSchema, execute: (_input, { abortSignal }) => work(name, abortSignal) });
  const processors = {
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
    model,
    attempts: 1,
    stopWhen: isStepCount(30),
    tools: {
      lookup: toolNamed("lookup"),
      refund: toolNamed("refund"),
      credit: toolNamed("credit"),
      escalate: tool({ inputSchema, execute: () => ctx.ask("May we?", { name: "manager" }) }),
      consult: tool({ inputSchema, execute: () => delegate("Is this fraud?") }),
    },
    toolApproval: { refund: "user-approval", credit: "user-approval" },
    effects: ["refund", "credit"],
    unrecordedTools: ["escalate"],
    asksPage: ["refund"],
    outputs: ["refund"],
    turns: data.turns,
    stopChargesEstimate: data.stopChargesEstimate,
    prepareStep: async ({ messages }) => data.processor && { messages: await processors[data.processor](messages) },
  });
  if (data.after) await ctx.step("after", () => work("after"));
  return reply;
}

await new Agent({ slots: 32 }).task("ai-sdk", chat).run();
