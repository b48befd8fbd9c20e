import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { RETRY_MUTANTS } from "../conformance/mutants.ts";
import { withPlantedBug } from "../conformance/planted.ts";
import { retryCampaign } from "../conformance/retries/campaign.ts";
import type { Context } from "../src/agent/index.ts";
import type { wire } from "../src/index.ts";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();
console.error = () => {};

type Work = (ctx: Context) => unknown;

test("generated loops make no kept payment again, and leave out none", async () => {
  const { problems, kept, asked, runs } = await retryCampaign({ servers, programs: 8 });
  assert.deepEqual(problems, []);
  assert.ok(kept > 0 && asked > 0);
  assert.ok(runs.completed > runs.refused);
});

test("the generator finds a planted bug", async () => {
  const mutant = RETRY_MUTANTS["a child gets no kept effects"];
  const { problems } = await withPlantedBug(mutant, (source) => retryCampaign({ servers, programs: 1, first: 42, source }));
  assert.match(problems.join(), /the kept payment <order .*> was made again without a decision/);
});

for (const [name, first, problem] of [
  ["an effect without key and match takes a kept result", 5, /has completed without paying/],
  ["an answer outlasts new data", 1, /was used for the data/],
] as const) {
  test(`the generator notices if ${name}`, async () => {
    const run = (source: string) => retryCampaign({ servers, programs: 1, first, source });
    assert.match((await withPlantedBug(RETRY_MUTANTS[name], run)).problems.join(), problem);
  });
}

/** Runs `before` to its end, and forks the task so that it runs `after` instead. Every question is answered with yes. */
async function forkInto(t: TestContext, before: Work, after: Work, child: Work = () => null) {
  const type = crypto.randomUUID();
  let plans = 0;
  async function work(ctx: Context): Promise<unknown> {
    const isFirst = ctx.checkpoint === null && (await ctx.step("plan", () => ++plans)) === 1;
    return isFirst ? before(ctx) : after(ctx);
  }
  startAgent(t, servers, { [type]: work, child }, { keptMax: 0 });
  const first = await client.wait((await client.submit(type, {}, { retry: { max_attempts: 1 } })).id);
  const { id } = await client.request<{ id: string }>("POST", `/tasks/${first.id}/fork`, { body: { from_step: 1 } });
  let questions = 0;
  for await (const event of client.follow(id, { descendants: true, signal: AbortSignal.timeout(60_000) })) {
    if (event.type !== "question") continue;
    questions++;
    await client.answer(event.task_id ?? id, event.question, true);
  }
  const { status, warnings = [] } = await client.get(id);
  assert.equal(status, "completed");
  return { questions, warnings: warnings.map(({ code, message }) => `${code}: ${message}`) };
}

/** Returns a function that restarts twice, and then runs `work`. */
function afterTwoRestarts(work: Work): Work {
  return (ctx) => (ctx.checkpoint === 2 ? work(ctx) : ctx.restart(Number(ctx.checkpoint) + 1));
}

function bank() {
  const paid: number[] = [];
  const pay = (ctx: Context, order: number) => ctx.effect("pay", () => paid.push(order), { key: order });
  const payAll = (count: number) => (ctx: Context) => Promise.all(Array.from({ length: count }, (_, order) => pay(ctx, order)));
  return { paid, pay, payAll };
}

test("after two restarts, only the first identical call needs a decision", async (t) => {
  const { paid, pay, payAll } = bank();
  const later = afterTwoRestarts(async (ctx) => {
    for (const order of [7, 0, 8, 0]) await pay(ctx, order);
  });
  assert.deepEqual(await forkInto(t, payAll(1), later), { questions: 1, warnings: [] });
  assert.deepEqual(paid, [0, 7, 8, 0]);
});

test("a call with other values does not take the record of a kept effect whose outcome is unknown", async (t) => {
  const timeOut: Work = (ctx) => ctx.effect("pay", () => Promise.reject(new Error("timed out")), { match: 1 });
  const paid: number[] = [];
  const later: Work = async (ctx) => {
    for (const order of [2, 1]) await ctx.effect("pay", () => paid.push(order), { match: order });
  };
  assert.deepEqual(await forkInto(t, timeOut, later), { questions: 2, warnings: [] });
  assert.deepEqual(paid, []);
});

test("400 kept effects outlast restarts", async (t) => {
  const { paid, pay, payAll } = bank();
  const later = afterTwoRestarts(async (ctx) => {
    for (const order of [0, 200, 399]) await pay(ctx, order);
  });
  assert.deepEqual(await forkInto(t, payAll(400), later), { questions: 3, warnings: [] });
  assert.equal(paid.length, 400);
});

test("if the kept effects do not fit into the notes, their name is enough", async (t) => {
  const { paid, pay, payAll } = bank();
  const later = afterTwoRestarts((ctx) => pay(ctx, 499));
  assert.deepEqual(await forkInto(t, payAll(500), later), { questions: 1, warnings: [] });
  assert.equal(paid.length, 500);
});

test("an effect without key and match still needs a decision after two restarts", async (t) => {
  let paid = 0;
  const pay: Work = (ctx) => ctx.effect("pay", () => ++paid);
  assert.deepEqual(await forkInto(t, pay, afterTwoRestarts(pay)), { questions: 1, warnings: [] });
  assert.equal(paid, 1);
});

for (const [count, order, questions] of [
  [32, 31, 1],
  [32, 99, 0],
  [33, 99, 1],
] as const) {
  test(`with ${count} kept effects, a child that pays order ${order} asks ${questions} questions`, async (t) => {
    const { pay, payAll } = bank();
    const later = afterTwoRestarts((ctx) => ctx.call("child"));
    assert.deepEqual(await forkInto(t, payAll(count), later, (ctx) => pay(ctx, order)), { questions, warnings: [] });
  });
}

/** Returns a `fetch` whose pages of steps lack a field, as if an older version had written them. */
function without(field: string): typeof fetch {
  const realFetch = fetch;
  return async (url, options) => {
    const response = await realFetch(url, options);
    if (options?.method !== "GET" || !String(url).includes("/steps")) return response;
    return Response.json(JSON.parse(await response.text(), (name, value) => (name === field ? undefined : value)));
  };
}

for (const field of ["rewound_after", "digest"]) {
  test(`a new child needs a decision even if the journal has no ${field}`, async (t) => {
    const pay: Work = (ctx) => ctx.effect("pay", () => null, { match: 1 });
    t.mock.method(globalThis, "fetch", without(field));
    assert.deepEqual(await forkInto(t, pay, (ctx) => ctx.call("child"), pay), { questions: 1, warnings: [] });
  });
}

/** Submits a task that has one attempt, and returns the functions of its operator. */
async function operate<Data>(t: TestContext, work: (ctx: Context, data: Data) => unknown, data: Data) {
  const type = crypto.randomUUID();
  startAgent(t, servers, { [type]: work }, { keptMax: 0 });
  const { id } = await client.submit(type, data, { retry: { max_attempts: 1 } });
  const prompts: string[] = [];

  /** Gives these answers to the next questions, and returns the task when it has ended or asks once more. */
  async function finish(...answers: boolean[]) {
    for (const answer of answers) {
      const [question] = (await client.wait(id, { until: "input_required" })).questions ?? [];
      assert.ok(question, "the task has ended without asking");
      prompts.push(question.prompt);
      await client.answer(id, question.id, answer);
    }
    return client.wait(id, { until: "input_required" });
  }

  async function retryFrom(name: string) {
    const { items } = await client.request<wire.StepPage>("GET", `/tasks/${id}/steps`);
    await client.retry(id, { from_step: items.find((row) => row.name === name)?.number });
  }
  return { prompts, finish, retryFrom, retryWith: (task_data: Data) => client.retry(id, { task_data }) };
}

test("after a retry from a step, an effect without key and match does not get the kept result", async (t) => {
  const picks = [7, 8];
  const refunds: unknown[] = [];
  async function refund(ctx: Context): Promise<unknown> {
    const order = await ctx.step("pick", () => picks.shift());
    const receipt = await ctx.effect("refund", () => refunds.push(order) && `receipt for ${order}`);
    await ctx.sleep(1_100);
    return receipt;
  }
  const task = await operate(t, refund, null);
  await task.finish();
  await task.retryFrom("pick");
  assert.deepEqual([(await task.finish(false)).result, refunds], ["receipt for 8", [7, 8]]);
  assert.match(task.prompts.join(), /has kept the effect "refund"/);
});

/** Fails the task for the first order. */
function check(ctx: Context, order: number): Promise<void> {
  return ctx.step("check", () => assert.notEqual(order, 7));
}

test("after a retry with new data, an effect without key and match does not get the old result", async (t) => {
  const refunds: number[] = [];
  async function refund(ctx: Context, order: number): Promise<unknown> {
    const receipt = await ctx.effect("refund", () => refunds.push(order) && `receipt for ${order}`);
    await check(ctx, order);
    await ctx.sleep(1_100);
    return receipt;
  }
  const task = await operate(t, refund, 7);
  await task.finish();
  await task.retryWith(8);
  assert.deepEqual([(await task.finish(false)).result, refunds], ["receipt for 8", [7, 8]]);
});

test("after a retry with new data, an effect whose outcome is unknown needs a decision under a new key", async (t) => {
  const paid: number[] = [];
  const pay = (ctx: Context, key: number) => ctx.effect("pay", () => assert.ok(paid.push(key) > 1), { key });
  const task = await operate(t, pay, 7);
  await task.finish();
  await task.retryWith(8);
  assert.deepEqual([(await task.finish(true)).status, paid], ["completed", [7]]);
});

for (const [name, optionsOf, answers, result] of [
  ["without match is asked again", () => ({}), [false], false],
  ["whose match has changed is asked again", (order: number) => ({ match: order }), [false], false],
  ["whose match is unchanged keeps its answer", () => ({ match: "same" }), [], true],
] as const) {
  test(`after a retry with new data, a question ${name}`, async (t) => {
    async function approve(ctx: Context, order: number): Promise<unknown> {
      const answer = await ctx.ask("Refund?", optionsOf(order));
      await check(ctx, order);
      await ctx.sleep(1_100);
      return answer;
    }
    const task = await operate(t, approve, 7);
    await task.finish(true);
    await task.retryWith(8);
    assert.equal((await task.finish(...answers)).result, result);
  });
}

test("new data fails a task that has gone on after an answer, and a retry from the question asks again", async (t) => {
  async function approve(ctx: Context, order: number): Promise<unknown> {
    const answer = await ctx.ask("Refund?");
    await ctx.now();
    await check(ctx, order);
    return answer;
  }
  const task = await operate(t, approve, 7);
  await task.finish(true);
  await task.retryWith(8);
  const { error } = await task.finish();
  assert.match(`${error?.code}: ${error?.message}`, /^step_changed: the question .* Retry the task from that step.* match/);
  await task.retryFrom("question");
  assert.equal((await task.finish(false)).result, false);
});

test("a rollback asks again about an effect without key and match, and about a changed match", async (t) => {
  const picks = [7, 8];
  const refunds: unknown[] = [];
  async function refund(ctx: Context): Promise<unknown> {
    const [order] = Object.values(ctx.inputs);
    const receipt = await ctx.effect("refund", () => refunds.push(order) && `receipt for ${order}`);
    const isMailed = await ctx.ask("Mail it?", { match: order });
    await check(ctx, Number(order));
    return [receipt, isMailed];
  }
  const [pickType, refundType] = [crypto.randomUUID(), crypto.randomUUID()];
  const pick: Work = (ctx) => ctx.step("pick", () => picks.shift());
  startAgent(t, servers, { [pickType]: pick, [refundType]: refund }, { keptMax: 0 });
  const picked = await client.wait((await client.submit(pickType, {})).id);
  const { id } = await client.submit(refundType, {}, { dependencies: [picked.id], retry: { max_attempts: 1 } });
  async function answer(prompt: RegExp, value: boolean): Promise<void> {
    const question = await until(async () => (await client.get(id)).questions?.find((one) => prompt.test(one.prompt)));
    await client.answer(id, question.id, value);
  }
  await answer(/Mail it/, true);
  assert.equal((await client.wait(id)).status, "failed");
  await client.retry(picked.id, { from_step: 1 });
  await client.wait(picked.id);
  await client.retry(id);
  await answer(/has kept the effect "refund"/, false);
  await answer(/Mail it/, false);
  assert.deepEqual((await client.wait(id)).result, ["receipt for 8", false]);
  assert.deepEqual(refunds, [7, 8]);
});
