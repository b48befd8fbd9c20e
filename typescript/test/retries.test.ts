import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { RETRY_MUTANTS } from "../conformance/mutants.ts";
import { withPlantedBug } from "../conformance/planted.ts";
import { retryCampaign } from "../conformance/retries/campaign.ts";
import type { Context } from "../src/agent/index.ts";
import { startAgent, startSite } from "./support.ts";

const { client, servers } = await startSite();
console.error = () => {};

type Work = (ctx: Context) => unknown;

test("generated loops make no kept payment again, and leave out none", async () => {
  const { problems, kept, asked } = await retryCampaign({ servers, programs: 8 });
  assert.deepEqual(problems, []);
  assert.ok(kept > 0 && asked > 0);
});

test("the generator finds a planted bug", async () => {
  const mutant = RETRY_MUTANTS["a child gets no kept effects"];
  const { problems } = await withPlantedBug(mutant, (source) => retryCampaign({ servers, programs: 1, first: 42, source }));
  assert.match(problems.join(), /the kept payment <order .*> was made again without a decision/);
});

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

test("a restart warns if the kept effects do not fit into the notes", async (t) => {
  const later = afterTwoRestarts((ctx) => ctx.sleep(1));
  const { warnings } = await forkInto(t, bank().payAll(500), later);
  assert.match(warnings.join(), /^effects_may_repeat: A retry or fork has kept 500 effects .* only 45\d fit/);
});

test("an effect without key and match stops counting at the second restart, with a warning", async (t) => {
  const pay: Work = (ctx) => ctx.effect("pay", () => null);
  const { questions, warnings } = await forkInto(t, pay, afterTwoRestarts(pay));
  assert.equal(questions, 0);
  assert.match(warnings.join(), /^effects_may_repeat: The effect "pay".* neither key nor match/);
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

for (const [field, reason] of [
  ["rewound_after", /^effects_may_repeat: A new child .* the cluster had an older version/],
  ["digest", /^effects_may_repeat: A new child .* an older SDK/],
] as const) {
  test(`a new child causes a warning if the journal has no ${field}`, async (t) => {
    const pay: Work = (ctx) => ctx.effect("pay", () => null, { match: 1 });
    t.mock.method(globalThis, "fetch", without(field));
    const { warnings } = await forkInto(t, pay, (ctx) => ctx.call("child"));
    assert.match(warnings.join(), reason);
  });
}
