import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { createOpenAI } from "@ai-sdk/openai";
import { calcPrice } from "@pydantic/genai-prices";
import { APICallError, embedMany, generateText, isStepCount, Output, streamText, ToolLoopAgent, tool } from "ai";
import { MockEmbeddingModelV4, MockLanguageModelV4 } from "ai/test";
import { z } from "zod";
import type { Context } from "../src/agent/index.ts";
import { durableEmbeddingModel, durableModel, durableTools, type ToolSetOptions } from "../src/ai/index.ts";
import { answerChat, chatResponse } from "../src/chat/index.ts";
import type { SubmitOptions } from "../src/index.ts";
import { type RunOptions, TestEnvironment } from "../src/testing/index.ts";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();
console.error = () => {};
const price = { input: 1.1, output: 2, cacheRead: 0.1 };
const usage = { inputTokens: { total: 120, cacheRead: 20 }, outputTokens: { total: 10 } };
const COST = 100 * 1.1 + 2 + 20;
let count = 0;

/**
 * Returns a fake model that picks its reply from `script` by the number of earlier replies in the prompt. Each entry is an error
 * to throw, or the reply's text followed by the names of the tools to call.
 */
function scripted(script: (string[] | Error)[], idOf = (turn: number, at: number) => `call-${turn}-${at}`) {
  const requests: unknown[] = [];
  const reply = ({ prompt }: { prompt: { role: string; content: unknown }[] }) => {
    const turn = prompt.filter(({ role }) => role === "assistant").length;
    const step = script[turn] ?? [];
    requests.push(prompt);
    if (step instanceof Error) throw step;
    const [text = "", ...tools] = step;
    const calls = tools.map((toolName, at) => ({
      type: "tool-call",
      toolCallId: idOf(turn, at),
      toolName,
      input: `{"id":${at}}`,
    }));
    const system = prompt[0]?.role === "system" ? prompt[0].content : "";
    return { text: text + system, calls, finishReason: { unified: calls.length ? "tool-calls" : "stop" } };
  };
  const model = new MockLanguageModelV4({
    async doGenerate(params) {
      const { text, calls, finishReason } = reply(params);
      return {
        content: [{ type: "text", text }, ...calls],
        finishReason,
        usage,
        warnings: [],
        response: { timestamp: new Date(5) },
      };
    },
    async doStream(params) {
      const { text, calls, finishReason } = reply(params);
      if (text === "cut")
        return {
          stream: ReadableStream.from([
            { type: "finish", finishReason: { unified: "other" }, usage: { inputTokens: {}, outputTokens: {} } },
          ]),
        };
      if (text === "hang") await sleep(60_000, null, { signal: params.abortSignal });
      const deltas = [...text].map((delta) => ({ type: "text-delta", id: "t", delta }));
      const texts = [{ type: "text-start", id: "t" }, ...deltas, { type: "text-end", id: "t" }];
      return { stream: ReadableStream.from([...texts, ...calls, { type: "finish", finishReason, usage }]) };
    },
  });
  return { model, requests };
}

async function submit(t: TestContext, work: (ctx: Context) => unknown, fields: SubmitOptions = {}) {
  const type = `ai-${++count}`;
  startAgent(t, servers, { [type]: work }, { keptMax: 0 });
  return (await client.submit(type, null, fields)).id;
}

const costOf = async (id: string) => (await client.request<{ total: { money: number } }>("GET", `/tasks/${id}/cost`)).total.money;
const questionOf = (id: string) => until(async () => (await client.wait(id, { until: "input_required" })).questions?.[0]);
const inputSchema = z.object({ id: z.number() });

for (const [name, generate] of Object.entries({ generateText, streamText })) {
  test(`${name} runs each call and tool once across an approval, and is charged exactly`, async (t) => {
    const { model, requests } = scripted([["Looking.", "find", "find"], ["Refunding.", "refund"], ["Done."]]);
    const ran: string[] = [];
    const tools = {
      find: tool({ inputSchema, execute: ({ id }) => ran.push(`find ${id}`) && { at: new Date(id) } }),
      refund: tool({ inputSchema, needsApproval: ({ id }) => id === 0, execute: () => ran.push("refund") }),
    };
    const id = await submit(t, async (ctx) => {
      const durable = {
        model: durableModel(ctx, model, { price }),
        tools: durableTools(ctx, tools, { effects: ["refund"], asksPage: true }),
      };
      const result = await generate({ ...durable, prompt: "Hi", stopWhen: isStepCount(5) });
      return [await result.text, (await result.steps)[0]?.toolResults[1]?.output.at.getTime()];
    });
    const page = chatResponse(client, id).then((response) => response.text());
    const question = await questionOf(id);
    assert.equal(question.prompt, 'Call refund with {"id":0}?');
    await answerChat(client, id, `${id}:${question.id}`, true);
    assert.deepEqual((await client.wait(id)).result, ["Done.", 1]);
    assert.deepEqual([requests.length, ran, await costOf(id)], [3, ["find 0", "find 1", "refund"], Math.round(3 * COST)]);
    assert.match(await page, /"tool-output-available","toolCallId":"call-1-0"/);
  });
}

test("a declined tool does not run, and the model is told", async (t) => {
  const { model, requests } = scripted([["", "refund"], ["Sorry."]]);
  const tools = { refund: tool({ inputSchema, needsApproval: true, execute: () => assert.fail() }) };
  const agent = (ctx: Context) => new ToolLoopAgent({ model: durableModel(ctx, model), tools: durableTools(ctx, tools) });
  const id = await submit(t, async (ctx) => (await agent(ctx).generate({ prompt: "Hi" })).text);
  await client.answer(id, (await questionOf(id)).id, false);
  assert.equal((await client.wait(id)).result, "Sorry.");
  assert.match(JSON.stringify(requests[1]), /The user has declined/);
});

test("a model's retry of a failed effect needs a decision", async (t) => {
  const { model } = scripted([["", "pay"], ["", "pay"], ["Done."]]);
  let calls = 0;
  const tools = { pay: tool({ inputSchema, execute: () => Promise.reject(new Error(`timeout ${++calls}`)) }) };
  const id = await submit(t, async (ctx) => {
    const durable = { model: durableModel(ctx, model), tools: durableTools(ctx, tools, { effects: ["pay"] }) };
    return (await generateText({ ...durable, prompt: "Hi", stopWhen: isStepCount(5) })).text;
  });
  await client.answer(id, (await questionOf(id)).id, true);
  assert.deepEqual([(await client.wait(id)).result, calls], ["Done.", 1]);
});

for (const operation of ["retry", "fork"]) {
  test(`a ${operation} from a model call asks before it pays again`, async (t) => {
    const { model } = scripted([["", "pay"], ["Done."]], () => crypto.randomUUID());
    let calls = 0;
    const tools = { pay: tool({ inputSchema, execute: () => ++calls }) };
    const first = await submit(t, async (ctx) => {
      const durable = { model: durableModel(ctx, model), tools: durableTools(ctx, tools, { effects: ["pay"] }) };
      return (await generateText({ ...durable, prompt: "Hi", stopWhen: isStepCount(5) })).text;
    });
    await client.wait(first);
    const { id } = await client.request<{ id: string }>("POST", `/tasks/${first}/${operation}`, { body: { from_step: 1 } });
    const question = await questionOf(id);
    assert.match(question.prompt, /has kept the effect "pay"/);
    await client.answer(id, question.id, true);
    assert.deepEqual([(await client.wait(id)).result, calls], ["Done.", 1]);
  });
}

test("parallel calls that differ only in their instructions get their own responses", async (t) => {
  const { model, requests } = scripted([["by "]]);
  const id = await submit(t, async (ctx) => {
    const review = async (instructions: string) =>
      (await generateText({ model: durableModel(ctx, model), instructions, prompt: "Hi" })).text;
    return ctx.call("echo", await Promise.all(["a", "b", "c"].map(review)));
  });
  assert.deepEqual([(await client.wait(id)).result, requests.length], [["by a", "by b", "by c"], 3]);
});

test("max_cost holds, and needs a price and a limit on output", async (t) => {
  const tools = { find: tool({ inputSchema, execute: () => 1 }) };
  for (const [options, maxOutputTokens, code] of [
    [{}, 100, "price_unknown"],
    [{ price }, undefined, "cost_not_bounded"],
    [{ price }, 100, "budget_exhausted"],
  ] as const) {
    const { model, requests } = scripted(Array(50).fill(["Partial.", "find"]));
    const settings = { prompt: "Hi", maxOutputTokens, stopWhen: isStepCount(50) };
    const work = (ctx: Context) =>
      streamText({ ...settings, model: durableModel(ctx, model, options), tools: durableTools(ctx, tools) }).text;
    const id = await submit(t, work, { max_cost: 1_000 });
    assert.equal((await client.wait(id)).error?.code, code);
    assert.equal((await costOf(id)) ?? 0, Math.round(requests.length * COST));
    assert.ok(requests.length * COST <= 1_000 && requests.length > 0 === (code === "budget_exhausted"));
  }
});

test("a request that the provider rejects costs nothing, and is repeated only if that can help", async (t) => {
  for (const [statusCode, expected] of [
    [400, 1],
    [429, 2],
  ]) {
    const { model, requests } = scripted([new APICallError({ message: "no", url: "", requestBodyValues: {}, statusCode })]);
    const work = (ctx: Context) =>
      generateText({ model: durableModel(ctx, model, { price, attempts: 2 }), prompt: "Hi", maxOutputTokens: 9 });
    const id = await submit(t, work, { max_cost: 1_000, retry: { max_attempts: 1 } });
    assert.deepEqual(
      [(await client.wait(id)).error?.code, requests.length, (await costOf(id)) ?? 0],
      ["model_error", expected, 0],
    );
  }
});

test("a request costs nothing if no connection was made, and its estimate if the connection broke", async (t) => {
  const server = createServer((socket) => socket.once("data", () => socket.destroy())).listen(0, "127.0.0.1");
  await once(server, "listening");
  const model = createOpenAI({ apiKey: "none", baseURL: `http://127.0.0.1:${(server.address() as AddressInfo).port}` }).chat(
    "gpt-4o",
  );
  const work = (ctx: Context) =>
    generateText({ model: durableModel(ctx, model, { price, attempts: 1 }), prompt: "Hi", maxOutputTokens: 9 });
  const charged = async (): Promise<number> => {
    const id = await submit(t, work, { max_cost: 1_000, retry: { max_attempts: 1 } });
    assert.equal((await client.wait(id)).status, "failed");
    return (await costOf(id)) ?? 0;
  };
  assert.ok((await charged()) > 0);
  await once(server.close(), "close");
  assert.equal(await charged(), 0);
});

test("a stream that is cancelled or cut off does not pass for a complete reply", async (t) => {
  const tools = { find: tool({ inputSchema, execute: () => 1 }) };
  for (const [text, expected] of [
    ["hang", "cancelled"],
    ["cut", "failed"],
  ]) {
    const { model, requests } = scripted([["Partial.", "find"], [text]]);
    const settings = (ctx: Context) => ({ model: durableModel(ctx, model, { attempts: 1 }), tools: durableTools(ctx, tools) });
    const id = await submit(t, (ctx) => streamText({ ...settings(ctx), prompt: "Hi", stopWhen: isStepCount(5) }).text);
    if (text === "hang") await until(() => requests.length === 2).then(() => client.cancel(id));
    assert.equal((await client.wait(id)).status, expected);
  }
});

test("a sub-agent's calls are charged at once, and its refusals fail the task", async (t) => {
  const refund = tool({ inputSchema, needsApproval: true, execute: () => assert.fail() });
  const nesting = (script: string[][], after: () => unknown = () => 1) => {
    const [outer, inner] = [scripted([["", "delegate"], ["Answered anyway."]]), scripted(script)];
    return async (ctx: Context) => {
      const stopWhen = isStepCount(5);
      const settings = { model: durableModel(ctx, inner.model, { price }), tools: durableTools(ctx, { refund }), stopWhen };
      const delegate = tool({ inputSchema, execute: () => streamText({ ...settings, prompt: "Go" }).text.then(after) });
      const tools = durableTools(ctx, { delegate });
      return (
        await generateText({
          model: durableModel(ctx, outer.model, { price }),
          tools,
          stopWhen,
          prompt: "Hi",
          maxOutputTokens: 9,
        })
      ).text;
    };
  };
  assert.equal((await client.wait(await submit(t, nesting([["Fine."]]), { max_cost: 10_000 }))).error?.code, "cost_not_bounded");
  assert.equal((await client.wait(await submit(t, nesting([["", "refund"], ["Fine."]])))).error?.code, "not_durable");
  const released = Promise.withResolvers();
  const id = await submit(
    t,
    nesting([["Fine."]], () => released.promise),
  );
  await until(async () => (await costOf(id)) === Math.round(2 * COST));
  released.resolve(1);
  assert.deepEqual([(await client.wait(id)).result, await costOf(id)], ["Answered anyway.", Math.round(3 * COST)]);
});

const inMemory = (work: (ctx: Context) => unknown, options?: RunOptions) =>
  new TestEnvironment().task("job", work).run("job", null, options);

/** Returns a task function in which a model makes the calls of `script` to the tool `pay`. */
function paying(script: string[][], pay: object, options: ToolSetOptions, settings = (_ctx: Context) => ({})) {
  const { model } = scripted([...script, ["Done."]], (_turn, at) => `call-${at}`);
  return async (ctx: Context) => {
    const tools = durableTools(ctx, { pay: tool({ inputSchema, ...pay }) }, options);
    const result = await generateText({
      model: durableModel(ctx, model),
      tools,
      prompt: "Hi",
      stopWhen: isStepCount(5),
      ...settings(ctx),
    });
    return result.text;
  };
}

test("toolApproval asks for each call, although call ids repeat and a default changes", async () => {
  let calls = 0;
  const answers = [true, false, true];
  const pay = { inputSchema: inputSchema.extend({ nonce: z.number().default(Math.random) }), execute: () => ++calls };
  const work = paying(Array(3).fill(["", "pay"]), pay, { toolApproval: () => "user-approval" });
  const task = await inMemory(work, { answers: () => answers.shift() });
  assert.deepEqual([task.result, calls, answers, task.warnings], ["Done.", 2, [], []]);
});

test("an approval that nobody was asked for causes a warning", async (t) => {
  const work = paying([["", "pay"]], { execute: assert.fail }, {}, () => ({ toolApproval: { pay: "user-approval" } }));
  const task = await client.wait(await submit(t, work));
  assert.deepEqual([task.status, task.warnings?.map(({ code }) => code)], ["completed", ["tool_not_called"]]);
});

test("a signal withdraws an approval", async () => {
  const work = paying([["", "pay"]], { needsApproval: true, execute: assert.fail }, {}, (ctx) => ({
    abortSignal: ctx.timeout(1e7),
  }));
  const task = await inMemory((ctx) => work(ctx).catch(({ name }) => ctx.ask(name)));
  assert.deepEqual(
    task.questions.map(({ prompt }) => prompt),
    ["TimeoutError"],
  );
});

for (const [name, effect, answer, expected, questions] of [
  ["a yes does not drop a call with other inputs", {}, true, [0, 1], 1],
  ["a person can skip that call", {}, "skip", [0], 1],
  ["another key needs no decision", { key: ({ id }: { id: number }) => id }, true, [0, 1], 0],
  ["verify decides", { verify: () => false }, "skip", [0, 1], 0],
] as const) {
  test(`after an effect's error, ${name}`, async (t) => {
    const paid: number[] = [];
    const prompts: string[] = [];
    const execute = ({ id }: { id: number }) => assert.notEqual(paid.push(id), 1);
    const work = paying([["", "pay", "pay"]], { execute }, { effects: { pay: effect } });
    const id = await submit(t, work);
    for (const question of (await client.wait(id, { until: "input_required" })).questions ?? []) {
      prompts.push(question.prompt);
      await client.answer(id, question.id, answer);
    }
    const task = await client.wait(id);
    assert.deepEqual([task.result, paid, prompts.length], ["Done.", expected, questions]);
    for (const prompt of prompts) assert.match(prompt, /"id":0.*"id":1/);
  });
}

test("a tool's Buffer, Map and Set are restored", async () => {
  const output = { file: Buffer.from("hi"), byId: new Map([[1, new Date(5)]]), tags: new Set(["a"]) };
  const seen: unknown[] = [];
  const toModelOutput = (given: { output: unknown }) => seen.push(given.output) && { type: "text", value: "" };
  const work = paying([["", "pay"]], { execute: () => output, toModelOutput }, {});
  await inMemory((ctx) => work(ctx).then(() => ctx.sleep(60_000)));
  assert.deepEqual([seen[0], seen.at(-1)], [output, output]);
});

test("a task completes with a tool's Map and Set in its result", async (t) => {
  const output = { byId: new Map([[1, "a"]]), tags: new Set(["b"]) };
  const id = await submit(t, async (ctx) => {
    const tools = durableTools(ctx, { pay: tool({ inputSchema, execute: () => output }) });
    const model = durableModel(ctx, scripted([["", "pay"]]).model, { price });
    const { toolResults } = await generateText({ model, tools, prompt: "Hi" });
    return toolResults[0]?.output;
  });
  const task = await client.wait(id);
  assert.deepEqual(task.result, { byId: { 1: "a" }, tags: ["b"] });
  assert.equal(task.warnings?.[0]?.code, "value_changed");
});

test("a retry after invalid structured output asks the model again, but not without end", async (t) => {
  for (const [replies, status] of [
    [["no", '{"id":1}'], "completed"],
    [["no", "no", "no"], "failed"],
  ] as const) {
    const { model, requests } = scripted(Object.defineProperty([], 0, { get: () => [replies[requests.length]] }));
    const id = await submit(t, async (ctx) => {
      const { output } = await generateText({
        model: durableModel(ctx, model, { price }),
        output: Output.object({ schema: inputSchema }),
        prompt: "Hi",
      });
      return ctx.call("echo", output);
    });
    assert.deepEqual(
      [(await client.wait(id)).status, requests.length, await costOf(id)],
      [status, replies.length, replies.length * COST],
    );
  }
});

test("a stream that was cut off is requested again", async () => {
  const { model } = scripted([["Whole"]]);
  const cut = [
    {
      stream: ReadableStream.from([
        { type: "text-start", id: "t" },
        { type: "text-delta", id: "t", delta: "Wh" },
      ]),
    },
  ];
  const cutOnce = new MockLanguageModelV4({ doStream: async (params) => cut.pop() ?? model.doStream(params) });
  const task = await inMemory((ctx) => streamText({ model: durableModel(ctx, cutOnce), prompt: "Hi" }).text);
  assert.deepEqual([task.result, task.text], ["Whole", "Whole"]);
});

test("a response with a cut call runs no tool, and only the task's next attempt asks again", async (t) => {
  const { model } = scripted([["Whole"]]);
  const content = [{ type: "tool-call", toolCallId: "1", toolName: "find", input: '{"id":1}' }];
  const cut = [{ content, finishReason: { unified: "length" }, usage, warnings: [] }];
  const cutOnce = new MockLanguageModelV4({ doGenerate: async (params) => cut.pop() ?? model.doGenerate(params) });
  const ran: string[] = [];
  const tools = { find: tool({ inputSchema, execute: () => ran.push("find") }) };
  const id = await submit(t, async (ctx) => {
    ran.push("attempt");
    const durable = { model: durableModel(ctx, cutOnce, { price }), tools: durableTools(ctx, tools) };
    return (await generateText({ ...durable, prompt: "Hi" })).text;
  });
  assert.deepEqual([(await client.wait(id)).result, ran, await costOf(id)], ["Whole", ["attempt", "attempt"], 2 * COST]);
});

test("an error before a stream's first output costs nothing, and a filter's is not retried", async (t) => {
  const parts = [
    { type: "stream-start", warnings: [] },
    { type: "custom", kind: "anthropic.message_start" },
    { type: "error", error: { code: "content_filter", message: "no" } },
  ];
  const model = new MockLanguageModelV4({ doStream: async () => ({ stream: ReadableStream.from(parts) }) });
  const work = (ctx: Context) =>
    streamText({ model: durableModel(ctx, model, { price }), prompt: "Hi", maxOutputTokens: 9 }).text;
  const id = await submit(t, work, { max_cost: 1_000 });
  assert.deepEqual(
    [(await client.wait(id)).error?.code, model.doStreamCalls.length, (await costOf(id)) ?? 0],
    ["model_error", 1, 0],
  );
});

test("a model with emit: false streams nothing, and is charged by the price list", async () => {
  const model = Object.assign(scripted([["Draft"]]).model, { provider: "openai.chat", modelId: "gpt-4o" });
  const task = await inMemory(
    (ctx) => streamText({ model: durableModel(ctx, model, { emit: false, prices: calcPrice }), prompt: "Hi" }).text,
  );
  assert.deepEqual([task.result, task.text, task.cost.money], ["Draft", "", 100 * 2.5 + 20 * 1.25 + 10 * 10]);
});

test("embeddings are recorded and charged", async () => {
  const doEmbed = async ({ values }: { values: string[] }) => ({
    embeddings: values.map(({ length }) => [length]),
    usage: { tokens: 4 },
    warnings: [],
  });
  const model = new MockEmbeddingModelV4({ doEmbed, maxEmbeddingsPerCall: 1, supportsParallelCalls: true });
  const task = await inMemory(async (ctx) => {
    const { embeddings } = await embedMany({
      model: durableEmbeddingModel(ctx, model, { price: { input: 2 } }),
      values: ["a", "bb", "a"],
    });
    await ctx.sleep(60_000);
    return embeddings;
  });
  assert.deepEqual([task.result, model.doEmbedCalls.length, task.cost.money], [[[1], [2], [1]], 3, 24]);
});

test("an approval rule cannot run without the runtimeContext that it reads", async () => {
  const toolApproval = ({ runtimeContext }: { runtimeContext: unknown }) => (runtimeContext ? "user-approval" : undefined);
  const run = (options: ToolSetOptions) => inMemory(paying([["", "pay"]], { execute: () => 1 }, { toolApproval, ...options }));
  assert.equal((await run({})).error?.code, "invalid_option");
  assert.equal((await run({ runtimeContext: { role: "guest" } })).status, "input_required");
});

test("a model that is not in the price list causes a warning", async () => {
  const { model } = scripted([["Hi"]]);
  const task = await inMemory((ctx) => streamText({ model: durableModel(ctx, model, { prices: calcPrice }), prompt: "Hi" }).text);
  assert.deepEqual([task.result, task.warnings[0]?.code], ["Hi", "usage_unknown"]);
});

test("a search that the provider has run causes a warning, because its fee is unknown", async () => {
  const search = {
    type: "tool-call",
    toolCallId: "1",
    toolName: "web_search",
    input: "{}",
    providerExecuted: true,
    dynamic: true,
  };
  const response = { content: [search, { type: "text", text: "Hi" }], finishReason: { unified: "stop" }, usage, warnings: [] };
  const model = new MockLanguageModelV4({ doGenerate: response as never });
  const task = await inMemory(
    async (ctx) => (await generateText({ model: durableModel(ctx, model, { price }), prompt: "Hi" })).text,
  );
  assert.deepEqual([task.result, task.warnings[0]?.code], ["Hi", "usage_unknown"]);
});

test("a native timer does not fail a task that waits for an approval", async (t) => {
  const timer = new AbortController();
  const work = paying([["", "pay"]], { needsApproval: true, execute: () => 1 }, {}, () => ({ abortSignal: timer.signal }));
  startAgent(t, servers, { native: (ctx) => work(ctx).catch(({ name }) => name) });
  const { id } = await client.submit("native");
  const question = await questionOf(id);
  timer.abort();
  await client.answer(id, question.id, true);
  assert.equal((await client.wait(id)).result, "AbortError");
});

test("a cycle through a tool's Set fails the call, instead of losing the content", async () => {
  const output = { friends: new Set() };
  output.friends.add(output);
  const task = await inMemory(paying([["", "pay"]], { execute: () => output }, {}));
  assert.deepEqual([task.steps[1]?.status, task.warnings], ["failed", []]);
});
