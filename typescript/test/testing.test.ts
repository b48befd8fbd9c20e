import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { z } from "zod";
import { Agent, type Context, TaskFailed } from "../src/agent/index.ts";
import { type RunOptions, TestEnvironment } from "../src/testing/index.ts";
import { startAgent, startSite } from "./support.ts";

const { client, servers } = await startSite();
console.error = () => {};
const DAY = 86_400_000;

type Work = (ctx: Context) => unknown;
const run = (work: Work, options?: RunOptions) => new TestEnvironment().task("job", work).run("job", null, options);
const broken = () => Promise.reject(new Error("broken"));
const children = {
  refuses: () => Promise.reject(new TaskFailed("no_stock", "Sold out", { retryable: false })),
  idles: (ctx: Context) => ctx.waitForSignal("never"),
  spends: (ctx: Context) => ctx.step("spend", () => ctx.addCost({ tokens: 3 })),
};

for (const [name, work] of Object.entries<Work>({
  "a step that always fails": (ctx) => ctx.step("a", broken),
  "a failed child": (ctx) => ctx.call("refuses").catch(({ name, code, message }) => [name, code, message]),
  "an aborted child": (ctx) => ctx.call("idles", null, { signal: ctx.timeout(100) }).catch(({ name }) => name),
  "a child's cost": (ctx) => ctx.call("spends"),
  "a restart": async (ctx) => ctx.checkpoint ?? ctx.restart(await ctx.step("a", () => 2n ** 60n)),
  "a large result": (ctx) => ctx.step("a", () => "x".repeat(3 << 20)),
  "a blob": async (ctx) => [...(await ctx.downloadBlob(await ctx.step("a", () => ctx.uploadBlob(Buffer.from("hi")))))],
  "a missing key": (ctx) => Promise.all([1, 2].map((one) => ctx.step("a", () => one))),
})) {
  test(`${name} ends as on a node`, async (t) => {
    const environment = new TestEnvironment();
    const type = name.replace(/\W/g, "-");
    const tasks = { ...children, [type]: work };
    for (const [type, work] of Object.entries(tasks)) environment.task(type, work);
    startAgent(t, servers, tasks);
    const real = await client.wait((await client.submit(type)).id);
    const { total } = await client.cost(real.id);
    const { status, result, error, cost } = await environment.run(type);
    assert.deepEqual([status, result ?? null, error?.code, cost], [real.status, real.result ?? null, real.error?.code, total]);
  });
}

test("sleeps, backoffs and late signals take no time, and the clock moves with them", async () => {
  const work: Work = async (ctx) => {
    const start = await ctx.now();
    await ctx.step("a", broken, { attempts: 9, backoffMs: 60_000 }).catch(() => {});
    const early = await ctx.waitForSignal("go", { signal: ctx.timeout(DAY) }).catch(() => "none");
    const late = await ctx.waitForSignal("go");
    await ctx.sleep(DAY);
    return [early, late, Math.round(((await ctx.now()) - start) / DAY)];
  };
  assert.deepEqual((await run(work, { signals: [{ name: "go", value: 5, afterMs: 2 * DAY }] })).result, ["none", 5, 3]);
});

test("a time limit ends a step's retries", async () => {
  const options = { attempts: 9, backoffMs: 60_000 };
  const task = await run((ctx) => ctx.step("a", broken, { ...options, signal: ctx.timeout(90_000) }).catch(({ name }) => name));
  assert.equal(task.result, "TimeoutError");
});

test("a question without an answer stays open, and a cancelled task cleans up", async () => {
  const work: Work = (ctx) => ctx.ask("Go?").finally(() => ctx.step("undo", () => ctx.log("undone")));
  const open = await run(work);
  assert.deepEqual([open.status, open.questions[0]?.prompt], ["input_required", "Go?"]);
  const cancelled = await run(work, { cancelAfterMs: DAY });
  assert.deepEqual([cancelled.status, cancelled.logs[0]], ["cancelled", "undone"]);
});

test("the output leaves out a failed try", async () => {
  let tries = 0;
  const task = await run(async (ctx) => {
    ctx.emit("Ä ");
    const say = () => {
      ctx.emit(`try ${++tries}`);
      ctx.emit(tries, { kind: "try" });
      assert.equal(tries, 2);
    };
    await ctx.step("say", say, { attempts: 2 });
    await ctx.sleep(DAY);
  });
  assert.deepEqual([task.text, task.events], ["Ä try 2", [{ kind: "try", value: 2 }]]);
});

test("crashes repeat a step, but neither an effect nor a change to the session", async () => {
  let calls = { step: 0, effect: 0 };
  const agent = new Agent().task("turn", async (ctx) => {
    await ctx.step("mail", () => ++calls.step);
    await ctx.effect("pay", () => ++calls.effect, { verify: () => calls.effect || false });
    ctx.session.append((await ctx.session.items()).length);
  });
  const environment = new TestEnvironment(agent);
  environment.session("s").items.push("old");
  const stepCounts = new Set();
  for await (const task of environment.crashEverywhere("turn", null, { session: "s" })) {
    assert.deepEqual([task.status, calls.effect, environment.session("s").items], ["completed", 1, ["old", 1]]);
    stepCounts.add(calls.step);
    calls = { step: 0, effect: 0 };
  }
  assert.deepEqual(stepCounts, new Set([1, 2]));
});

test("an error stays after a crash, if a step that followed it was running and has no record", async () => {
  let ran: string[] = [];
  const work = (name: string, ms: number, failsOnce: boolean) => async () => {
    const isFirst = !ran.includes(name);
    ran.push(name);
    await delay(ms);
    if (isFirst && failsOnce) throw new Error(name);
    return name;
  };
  const environment = new TestEnvironment().task("job", async (ctx) => {
    const route = ctx.step("primary", work("primary", 0, true)).catch(() => ctx.step("fallback", work("fallback", 60, false)));
    const [taken] = await Promise.all([route, ctx.step("other", work("other", 30, true))]);
    return taken;
  });
  for await (const task of environment.crashEverywhere("job")) {
    assert.equal(task.result, ran.includes("fallback") ? "fallback" : "primary", `crash at ${task.crashAt}`);
    ran = [];
  }
});

test("mistakes in a test are named", async () => {
  await assert.rejects(
    run((ctx) => ctx.call("sum")),
    /no function for the task "sum"/,
  );
  await assert.rejects(
    run(() => 1, { max_cost: {} } as RunOptions),
    /no option max_cost/,
  );
  await assert.rejects(
    run((ctx) => ctx.sleep(DAY).then(() => ctx.restart(null))),
    /2,000 times/,
  );
});

test("a backoff skips neither a running step nor an earlier event", async () => {
  const work: Work = (ctx) => {
    const signal = ctx.timeout(50_000);
    const retried = (key: number) => ctx.step("a", broken, { key, attempts: 2, backoffMs: key }).catch(() => key);
    const slow = ctx.step("slow", () => new Promise((resolve) => setTimeout(resolve, 100, "done")), { signal });
    return Promise.all([
      Promise.race([60_000, 55_000].map(retried)),
      slow,
      ctx.waitForSignal("go", { signal }),
      ctx.ask("Go?", { schema: {}, signal }),
    ]);
  };
  const task = await run(work, { signals: [{ name: "go", value: 1, afterMs: 20_000 }], answers: { "Go?": 2 } });
  assert.deepEqual(task.result, [55_000, "done", 1, 2]);
});

test("a question without a schema takes only true or false", async () => {
  const work: Work = (ctx) => ctx.ask("Send?");
  assert.equal((await run(work, { answers: { "Send?": false } })).result, false);
  await assert.rejects(run(work, { answers: { "Send?": "No" } }), /must be true or false/);
});

test("a question is answered while a step runs, and stays open if its answer is invalid", async () => {
  const answered = Promise.withResolvers();
  const work: Work = async (ctx) => {
    await Promise.all([ctx.step("watch", () => answered.promise), ctx.ask("Stop?", { schema: {} }).then(answered.resolve)]);
    return ctx.ask("Address?", { schema: z.email() });
  };
  assert.match((await run(work, { answers: { question: "yes" } })).questions[0]?.prompt ?? "", /not accepted/);
});
