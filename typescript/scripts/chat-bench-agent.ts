// The TypeScript agent of `make bench-chat`. It lives here because it needs this package's modules.

import { openai } from "@ai-sdk/openai";
import { Agent } from "../src/agent/index.ts";
import { type ChatData, chatTurn } from "../src/ai/index.ts";

const options = { model: openai.chat("gpt-4o-mini"), price: { input: 0.15, output: 0.6 }, maxOutputTokens: 1000, turns: 10 };

await new Agent({ slots: 2000 }).task("typescript", (ctx, data: ChatData) => chatTurn(ctx, data, options)).run();
