// The support assistant in TypeScript, with the AI SDK. agent.py is the same assistant in Python.

import { openai } from "@ai-sdk/openai";
import { calcPrice } from "@pydantic/genai-prices";
import { isStepCount, tool } from "ai";
import { Agent, type Context } from "taskquorum/agent";
import { type ChatData, type ChatMessage, chatTurn, type Price } from "taskquorum/ai";
import { z } from "zod";
import * as shop from "./shop.ts";

const ORDER = z.object({ order: z.int() });

function ownPrice(): Price | undefined {
  if (!process.env.CHAT_PRICE) return undefined;
  const [input, output] = process.env.CHAT_PRICE.split(",").map(Number);
  return { input, output };
}

function chat(ctx: Context, data: ChatData & { customer: string }): Promise<ChatMessage> {
  const track = tool({
    description: "Finds out what has happened to an order.",
    inputSchema: ORDER,
    execute: ({ order }) => shop.track(data.customer, order),
  });
  const refund = tool({
    description: "Refunds an order.",
    inputSchema: ORDER,
    execute: ({ order }) => shop.refund(data.customer, order),
  });
  return chatTurn(ctx, data, {
    model: openai.chat(process.env.CHAT_MODEL || "gpt-4o"),
    instructions: "You are the support assistant of a shop. Track an order before you refund it. Write plain text.",
    price: ownPrice(),
    prices: calcPrice,
    maxOutputTokens: 500,
    stopWhen: isStepCount(10),
    tools: { track, refund },
    toolApproval: { refund: "user-approval" },
    effects: { refund: { key: ({ order }) => order, verify: ({ order }) => shop.findRefund(data.customer, order) } },
    asksPage: ["refund"],
    outputs: ["track", "refund"],
  });
}

await new Agent({ slots: 32, version: process.env.CHAT_VERSION || "1" }).task("chat", chat).run();
