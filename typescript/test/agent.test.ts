import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { Agent, type AgentOptions, type Context, StepError, TaskCancelled, TaskFailed } from "../src/agent/index.ts";
import { defineTask, type SubmitOptions, type wire } from "../src/index.ts";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers, kill } = await startSite();
console.error = () => {};

type Work = (ctx: Context, data: never) => unknown;
let count = 0;

/** Starts an agent that runs `work` under a unique task type. With `keptMax: 0`, every suspension causes a replay. */
function serve(t: TestContext, work: Work, options: AgentOptions = {}, type = `task-${++count}`) {
  const submit = async (data?: unknown, fields: SubmitOptions = {}) => (await client.submit(type, data, fields)).id;
  const run = async (data?: unknown, fields: SubmitOptions = {}) => client.wait(await submit(data, fields));
  return { type, submit, run, ...startAgent(t, servers, { [type]: work }, { keptMax: 0, ...options }) };
}

const asked = (id: string) => until(async () => (await client.wait(id, { until: "input_required" })).questions?.[0]);
const answer = async (id: string, value: unknown) => client.answer(id, (await asked(id)).id, value);
const steps = async (id: string) => (await client.request<wire.StepPage>("GET", `/tasks/${id}/steps`)).items;
const costOf = async (id: string) => (await client.request<{ total: object }>("GET", `/tasks/${id}/cost`)).total;
const outcome = ({ status, result, error }: Awaited<ReturnType<typeof client.wait>>) =>
  status === "completed" ? result : error?.code;
const hang = ({ signal }: { signal: AbortSignal }) => sleep(60_000, null, { signal });

for (const keptMax of [0, 1]) {
  test(`steps, a Python child, a question, a signal and a sleep, with ${keptMax} functions in memory`, async (t) => {
    const ran: string[] = [];
    const work = async (ctx: Context) => {
      ran.push("function");
      const first = await ctx.step("first", () => void ran.push("step"));
      const values = [first, await ctx.call("sum", [1, 2]), await ctx.ask("Go?"), await ctx.waitForSignal("go")];
      await ctx.sleep(1_100);
      return values.map(String);
    };
    const id = await serve(t, work, { keptMax }).submit();
    await assert.rejects(answer(id, "No"), /must be true or false/);
    await answer(id, true);
    await client.sendSignal(id, "go", 2n ** 60n);
    const task = await client.wait(id);
    assert.deepEqual(
      [task.result, task.requirements.labels?.["taskquorum.journal"]],
      [["undefined", "3", "true", `${2n ** 60n}`], "typescript"],
    );
    assert.deepEqual([ran.filter((one) => one === "step").length, ran.length === 2], [1, keptMax === 1]);
  });
}

test("a journal stays with its SDK, and a Python task awaits a TypeScript child", async (t) => {
  const own = serve(t, (ctx) => ctx.ask("Go?").then(() => "TypeScript"), { labels: { own: "1" } }, "ask");
  const id = await own.submit("Go?", { requirements: { labels: { own: "1" } } });
  await asked(id);
  assert.equal((await client.get(id)).requirements.labels?.["taskquorum.journal"], "typescript");
  await answer(id, true);
  assert.equal((await client.wait(id)).result, "TypeScript");
  await own.stop();
  const { type } = serve(t, (_, data) => [data]);
  assert.deepEqual((await client.wait((await client.submit("call", type)).id)).result, ["from Python"]);
});

for (const [code, work] of [
  ["not_durable", (ctx) => sleep(1).then(() => ctx.step("late", () => 1))],
  ["not_durable", (ctx) => ctx.step("outer", () => ctx.sleep(1))],
  ["not_durable", (ctx) => ctx.step("slow", hang, { signal: AbortSignal.timeout(20), timeoutMs: 200 })],
  ["not_durable", (ctx) => ctx.addCost({ tokens: 1 })],
  ["needs_key", (ctx) => Promise.all([1, 2].map((value) => ctx.step("same", () => value))).catch(() => "caught")],
  ["not_json", (ctx) => ctx.step("map", () => ({ at: new Date(), by: new Map() }))],
  ["not_json", () => Number.NaN],
  [
    "needs_key",
    (ctx) => Promise.race([ctx.effect("pay", () => sleep(300)), ctx.sleep(1)]).then(() => ctx.effect("pay", () => 1)),
  ],
  ["invalid_option", (ctx) => ctx.step("retry", () => 1, { retries: 3 } as object)],
  ["invalid_cost", (ctx) => ctx.step("cost", () => ctx.addCost({ money: 0.5 }))],
  ["no_session", (ctx) => ctx.session.append(1)],
  ["unknown_quota", (ctx) => ctx.step("quota", () => 1, { quota: "none" })],
  ["invalid", (ctx) => ctx.ask("Go?", { schema: { pattern: "a" } })],
  ["restart_too_early", (ctx) => Promise.race([ctx.ask("Go?"), ctx.restart(1)])],
  ["Error", () => Promise.reject(Object.create(null, { name: { get: () => assert.fail() } }))],
] satisfies [string, Work][]) {
  test(`${code}: ${String(work).slice(0, 80)}`, async (t) => assert.equal(outcome(await serve(t, work).run()), code));
}

test("an error that the function does not handle is tried again, and one that it has handled is not", async (t) => {
  const calls = { handled: 0, flaky: 0 };
  const work = async (ctx: Context) => {
    const fail = () =>
      Promise.reject(Object.assign(new RangeError(`no ${++calls.handled} at https://me:secret@host`), { status: 404 }));
    const error = await ctx.step("handled", fail, { attempts: 2, backoffMs: 1 }).catch((error) => error);
    const controller = new AbortController();
    const question = ctx.ask("Go?", { schema: {}, signal: controller.signal });
    try {
      await ctx.step("flaky", () => (++calls.flaky < 3 ? Promise.reject(new Error("later")) : sleep(1)));
    } catch (flaky) {
      controller.abort();
      throw flaky;
    }
    return [error instanceof StepError, error.name, error.status, error.message, await question];
  };
  const id = await serve(t, work).submit();
  await answer(id, 1);
  assert.deepEqual((await client.wait(id)).result, [true, "RangeError", 404, "no 2 at https://***@host", 1]);
  assert.deepEqual(calls, { handled: 2, flaky: 3 });
});

test("an answer that comes after a timeout loses, although no agent was there to notice", async (t) => {
  const work = (ctx: Context) => ctx.ask("Go?", { schema: {}, signal: ctx.timeout(2_500) }).catch((error) => error.name);
  const first = serve(t, work);
  const [late, timely] = [await first.submit(), await first.submit()];
  const question = await asked(late);
  await asked(timely);
  await first.stop();
  await answer(timely, "in time");
  await sleep(2_600);
  await client.answer(late, question.id, "late");
  serve(t, work, {}, first.type);
  assert.deepEqual([(await client.wait(late)).result, (await client.wait(timely)).result], ["TimeoutError", "in time"]);
});

test("a cancelled task cleans up, whether it is running or suspended, and starts nothing else", async (t) => {
  const ran: string[] = [];
  const { submit } = serve(t, async (ctx, waits) => {
    try {
      await (waits ? ctx.call("ask", "Go?") : ctx.step("slow", (step) => ran.push("slow") && hang(step)));
      await ctx.step("next", () => ran.push("next"));
    } catch (error) {
      await ctx.step("undo", () => ran.push(`undo ${error instanceof TaskCancelled} ${ctx.signal.aborted}`));
      throw error;
    }
  });
  const [running, suspended] = [await submit(false), await submit(true)];
  await until(async () => ran.length > 0 && (await client.get(suspended)).status === "waiting");
  for (const id of [running, suspended]) assert.equal((await client.cancel(id).then(() => client.wait(id))).status, "cancelled");
  assert.deepEqual(ran, ["slow", "undo true true", "undo true true"]);
});

test("an interrupted effect needs a decision, and each answer permits one call", async (t) => {
  let [calls, found] = [0, undefined as unknown];
  const work = (ctx: Context) => ctx.effect("pay", (step) => ++calls && hang(step), { verify: () => found as never });
  let agent = serve(t, work);
  const id = await agent.submit();
  for (const expected of [1, 2]) {
    await until(() => calls === expected);
    await agent.stop();
    agent = serve(t, work, {}, agent.type);
    assert.match((await asked(id)).prompt ?? "", /^Has the effect "pay" happened/);
    await answer(id, expected === 2);
  }
  assert.deepEqual([(await client.wait(id)).result, calls], [true, 2]);

  const verified = await agent.submit();
  await until(() => calls === 3);
  await agent.stop();
  found = "receipt";
  serve(t, work, {}, agent.type);
  assert.deepEqual([(await client.wait(verified)).result, calls], ["receipt", 3]);
});

test("a program that retries an effect needs a decision, unless nothing has happened or the key differs", async (t) => {
  const events: string[] = [];
  const { run } = serve(t, async (ctx) => {
    const pay = (key: string, error?: Error) => {
      const work = () => events.push(key) && (error ? Promise.reject(error) : 1);
      return ctx.effect("pay", work, { key, verify: () => !events.push("verify") && false }).catch(() => 0);
    };
    await pay("a", new TaskFailed("declined", "nothing has happened", { retryable: false }));
    await pay("a", new Error("timeout"));
    await pay("b");
    await pay("a");
    await pay("a");
  });
  await run();
  assert.deepEqual(events, ["a", "a", "b", "verify", "a", "a"]);
});

test("a retry from a step runs later steps again, keeps effects, and can replace a result", async (t) => {
  const ran: string[] = [];
  const { run } = serve(t, async (ctx) => {
    const values = [await ctx.step("a", () => ran.push("a")), await ctx.effect("pay", () => ran.push("pay"), { key: 1 })];
    values.push(await ctx.step("b", () => ran.push("b")));
    await ctx.sleep(1_100);
    return values;
  });
  const { id, result } = await run();
  const numberOfA = async () => (await steps(id)).find(({ name }) => name === "a")?.number;
  await client.retry(id, { from_step: await numberOfA() });
  assert.deepEqual(
    [result, (await client.wait(id)).result],
    [
      [1, 2, 3],
      [4, 2, 5],
    ],
  );
  await client.retry(id, { from_step: await numberOfA(), result: "given" });
  assert.deepEqual(
    [(await client.wait(id)).result, ran],
    [
      ["given", 2, 6],
      ["a", "pay", "b", "a", "b", "b"],
    ],
  );
});

test("parallel steps stay within max_cost, and continue after it is raised", async (t) => {
  let calls = 0;
  const { run } = serve(t, (ctx) => {
    const work = async () => {
      calls++;
      await sleep(20);
      ctx.addCost({ tokens: 30 });
    };
    return Promise.all([1, 2, 3, 4].map((key) => ctx.step("model", work, { key, estimate: { tokens: 40 } }))).then(() => "done");
  });
  const task = await run(null, { max_cost: { tokens: 100 } });
  assert.deepEqual([outcome(task), calls, await costOf(task.id)], ["budget_exhausted", 3, { tokens: 90 }]);
  await client.retry(task.id, { max_cost: { tokens: 200 } });
  assert.deepEqual([outcome(await client.wait(task.id)), calls, await costOf(task.id)], ["done", 4, { tokens: 120 }]);
});

test("steps without an estimate stop at an overdrawn max_cost, and the handler can save the work", async (t) => {
  let calls = 0;
  const { run } = serve(t, async (ctx) => {
    const work = () => {
      calls++;
      ctx.addCost({ tokens: 40 });
    };
    try {
      for (let page = 0; page < 9; page++) await ctx.step("model", work);
    } catch (error) {
      return ctx.step("save", () => `saved after ${(error as { code: string }).code}`);
    }
    return "unstopped";
  });
  assert.deepEqual([outcome(await run(null, { max_cost: { tokens: 100 } })), calls], ["saved after budget_exhausted", 3]);
});

test("the tries of a step without an estimate stop at an overdrawn max_cost", async (t) => {
  let calls = 0;
  const { run } = serve(t, async (ctx) => {
    const work = () => {
      calls++;
      ctx.addCost({ tokens: 40 });
      throw new Error("overloaded");
    };
    return ctx.step("model", work, { attempts: 9, backoffMs: 1 }).catch((error: { code: string }) => error.code);
  });
  assert.deepEqual([outcome(await run(null, { max_cost: { tokens: 100 } })), calls], ["budget_exhausted", 4]);
});

test("every try is charged, also inside another step, and a quota limits the calls at once", async (t) => {
  await client.request("PUT", "/quotas/one", { body: { concurrency: 1 } });
  let [running, most] = [0, 0];
  const { run } = serve(t, (ctx) => {
    const tried = new Set();
    const work = (key: string) => async () => {
      most = Math.max(most, ++running);
      await sleep(30);
      running--;
      ctx.addCost({ tokens: 1 });
      if (!tried.has(key) && tried.add(key)) throw new Error("once");
    };
    const limited = { quota: "one", attempts: 2, backoffMs: 1 };
    const nested = () => ctx.step("inner", work("inner"), limited);
    return Promise.all([ctx.step("a", work("a"), limited), ctx.step("b", nested, { quota: "one" }), ctx.step("c", nested)]);
  });
  const task = await run();
  assert.deepEqual([task.error?.message, most, await costOf(task.id)], [undefined, 1, { tokens: 5 }]);
});

test("a turn's changes are committed once, in their order, and only with a result", async (t) => {
  const { run } = serve(t, async (ctx, [items, isFailing]) => {
    const [earlier, state] = await Promise.all([ctx.session.items({ last: 2 }), ctx.session.state<number>()]);
    ctx.session.append(...(items as unknown[]), "dropped");
    ctx.session.keep({ last: 4 });
    ctx.session.dropLast(1);
    ctx.session.setState((state ?? 0) + 1);
    await ctx.call("echo", 1);
    if (isFailing) throw new TaskFailed("no", "no", { retryable: false });
    return earlier.map((item) => String(item).slice(0, 5));
  });
  const [session, large] = ["turns", "x".repeat(2_000_000)];
  const turns = [[[1, 2]], [[9], true], [[large, 4]], [[]]];
  const results = [];
  for (const turn of turns) results.push(outcome(await run(turn, { session })));
  assert.deepEqual(results, [[], "no", ["1", "2"], ["xxxxx", "4"]]);
  assert.deepEqual([(await client.sessionItems(session)).items, (await client.session(session))?.state], [[2, large, 4], 3]);
});

test("followers get a retried step's output once, and nothing that a replay repeats", async (t) => {
  let tries = 0;
  const { submit } = serve(t, async (ctx) => {
    ctx.emit("start ");
    const speak = async () => {
      for (const piece of ["😀".slice(0, 1), "😀".slice(1), `try ${++tries}`, "ü".repeat(200_000)]) ctx.emit(piece);
      await sleep(100);
      if (tries === 1) throw new Error("once");
    };
    await ctx.step("speak", speak, { attempts: 2, backoffMs: 1 });
    await ctx.call("echo", 1);
    ctx.emit({ done: true }, { kind: "end" });
  });
  const texts: Record<string, string> = {};
  for await (const event of client.follow(await submit())) {
    if (event.type === "text") texts[event.step] = (texts[event.step] ?? "") + event.text;
    if (event.type === "discard") delete texts[event.step];
    if (event.type === "custom" || event.type === "gap") texts[event.type] = JSON.stringify("value" in event && event.value);
  }
  assert.deepEqual(texts, { "": "start ", speak: `😀try 2${"ü".repeat(200_000)}`, custom: '{"done":true}' });
});

test("large values, blobs and cut emoji are the same in a replay, and restart empties the journal", async (t) => {
  const seen: unknown[] = [];
  const { run } = serve(t, async (ctx, data: { large: string }) => {
    const round = (ctx.checkpoint as number | null) ?? 0;
    const value = await ctx.step("make", async () => ({
      ...data,
      file: await ctx.uploadBlob(Uint8Array.of(round)),
      cut: "😀".slice(0, 1),
    }));
    await ctx.call("echo", value.large);
    seen.push([value.large.length, value.cut, ...(await ctx.downloadBlob(value.file))]);
    return round < 2 ? ctx.restart(round + 1) : value.large;
  });
  const task = await run({ large: "x".repeat(1_500_000) });
  assert.deepEqual([String(task.result).length, (await steps(task.id)).length], [1_500_000, 2]);
  assert.deepEqual(
    seen,
    [0, 1, 2].map((round) => [1_500_000, "\uFFFD", round]),
  );
});

test("an effect that a fork has kept still needs a decision after a restart", async (t) => {
  let [plans, paid] = [0, 0];
  const { run } = serve(t, async (ctx) => {
    if (ctx.checkpoint === null && (await ctx.step("plan", () => ++plans)) === 2) return ctx.restart("later");
    await ctx.effect("pay", () => ++paid);
    await ctx.effect("pay", () => ++paid, { key: String(plans) });
  });
  const first = await run();
  const { id } = await client.request<{ id: string }>("POST", `/tasks/${first.id}/fork`, { body: { from_step: 1 } });
  assert.match((await asked(id)).prompt, /has kept an earlier call of the effect "pay"/);
  await answer(id, true);
  await until(async () => (await steps(id)).some(({ kind, key }) => kind === "question" && key.startsWith("2")));
  await answer(id, true);
  assert.deepEqual([(await client.wait(id)).status, paid], ["completed", 2]);
});

test("a version that cannot replay a task hands it back, and an agent without one fails it", async (t) => {
  const old = (ctx: Context) => ctx.step("a", () => 1).then(() => ctx.ask("Go?", { schema: {} }));
  const changed = (ctx: Context) => ctx.step("b", () => assert.fail()).then(() => "new");
  const first = serve(t, old, { version: "1" });
  const [kept, failed] = [await first.submit(), await first.submit()];
  await Promise.all([asked(kept), asked(failed)]);
  await first.stop();
  const unversioned = serve(t, changed, {}, first.type);
  await answer(failed, "old");
  assert.equal(outcome(await client.wait(failed)), "replay_diverged");
  await unversioned.stop();
  serve(t, changed, { version: "2" }, first.type);
  await answer(kept, "old");
  await until(async () => (await client.get(kept)).requirements.labels?.["taskquorum.version"] === "!2");
  serve(t, old, { version: "1" }, first.type);
  assert.equal(outcome(await client.wait(kept)), "old");
});

test("a result that arrives while there is no leader is not paid for again", async (t) => {
  let calls = 0;
  const killed = Promise.withResolvers<void>();
  const id = await serve(t, (ctx) => ctx.step("paid", () => ++calls && killed.promise.then(() => calls))).submit();
  await until(() => calls);
  const restarted = kill("cluster");
  await sleep(300);
  killed.resolve();
  await restarted;
  assert.equal((await client.wait(id)).result, 1);
});

test("a session's next turn waits until a killed one has stopped", async (t) => {
  const events: string[] = [];
  const { submit, run } = serve(t, (ctx, ms: number) =>
    ctx.step("deaf", () => events.push(`start ${ms}`) && sleep(ms).then(() => events.push(`end ${ms}`))),
  );
  const id = await submit(1_500, { session: "killed" });
  await until(() => events.length);
  await client.cancel(id, { mode: "kill" });
  await run(1, { session: "killed" });
  assert.deepEqual(events, ["start 1500", "end 1500", "start 1", "end 1"]);
});

test("a definition checks the data and the result", async (t) => {
  const double = defineTask("double", { data: z.object({ n: z.number().default(1) }), result: z.number().max(10) });
  const stop = new AbortController();
  const serving = new Agent({ servers }).task(double, (_, { n }) => 2 * n).serve(stop.signal);
  t.after(() => stop.abort() ?? serving);
  const run = async (data: object) => client.wait((await client.submit(double, data)).id);
  assert.deepEqual([outcome(await run({})), outcome(await run({ n: 6 }))], [2, "invalid_result"]);
  assert.match((await run({ n: "1" })).error?.message ?? "", /expected number.*at \/n/);
});

test("nothing checks or undoes an effect that is still running", async (t) => {
  const events: string[] = [];
  const book = () => events.push("start") && sleep(1_200).then(() => events.push("booked"));
  const verify = () => events.push("verify") > 0 && events.includes("booked") && 1;
  const { submit, run } = serve(t, (ctx) =>
    ctx.effect("book", book, { verify }).catch(() => ctx.step("undo", () => events.push("undo"))),
  );
  const id = await submit();
  await until(() => events.length);
  await client.cancel(id).then(() => client.wait(id));
  assert.deepEqual(events.splice(0), ["start", "booked", "undo"]);
  const task = await run(null, { timeouts: { run_ms: 900 }, retry: { max_attempts: 5 } });
  assert.deepEqual([task.result, events], [1, ["start", "booked", "verify"]]);
});

test("an unknown outcome still needs a decision after a restart", async (t) => {
  const { run } = serve(t, (ctx) => {
    const paying = ctx.effect("pay", () => Promise.reject(new Error("timeout")), { verify: () => "verified" as never });
    return paying.catch(() => (ctx.checkpoint ? "called again" : ctx.restart(true)));
  });
  assert.equal(outcome(await run()), "verified");
});

test("a cost that is reported after a timeout is not charged on top of the estimate", async (t) => {
  const { run } = serve(t, async (ctx, tokens: number) => {
    const work = () => sleep(50).then(() => ctx.addCost({ tokens }));
    await ctx.step("slow", work, { estimate: { tokens: 100 }, timeoutMs: 1 }).catch(() => ctx.step("wait", () => sleep(100)));
  });
  assert.deepEqual([await costOf((await run(70)).id), await costOf((await run(130)).id)], [{ tokens: 100 }, { tokens: 130 }]);
});

test("the failed tries of a step are charged if it is aborted before its next try", async (t) => {
  const { promise: tried, resolve } = Promise.withResolvers<void>();
  const { run } = serve(t, async (ctx) => {
    const controller = new AbortController();
    const work = () => {
      ctx.addCost({ tokens: 7 });
      resolve();
      throw new Error("overloaded");
    };
    const retrying = ctx.step("model", work, { attempts: 2, backoffMs: 60_000, signal: controller.signal });
    await ctx.step("wait", () => tried);
    controller.abort();
    await retrying.catch(() => {});
  });
  assert.deepEqual(await costOf((await run()).id), { tokens: 7 });
});

test("a verify function that throws is charged", async (t) => {
  const { run } = serve(t, (ctx) => {
    const verify = () => {
      ctx.addCost({ tokens: 3 });
      throw new Error("unreadable");
    };
    const pay = () => ctx.effect("pay", () => Promise.reject(new Error("timeout")), { verify });
    return pay().catch(pay);
  });
  assert.deepEqual(await costOf((await run(null, { retry: { max_attempts: 1 } })).id), { tokens: 3 });
});

test("a withdrawn question and a withdrawn child end while their task goes on", async (t) => {
  const child = serve(t, hang);
  const work = async (ctx: Context) => {
    const controller = new AbortController();
    const { signal } = controller;
    const calls = [ctx.ask("Go?", { signal }), ctx.call(child.type, null, { signal })];
    await ctx.waitForSignal("stop");
    controller.abort();
    await Promise.allSettled(calls);
    return ctx.ask("Next?");
  };
  const id = await serve(t, work).submit();
  const childId = await until(async () => (await steps(id)).find((step) => step.child_id)?.child_id);
  await client.sendSignal(id, "stop", null);
  const prompts = await until(async () => {
    const open = (await client.get(id)).questions?.map(({ prompt }) => prompt);
    return open?.includes("Next?") && open;
  });
  assert.deepEqual(prompts, ["Next?"]);
  assert.equal((await client.wait(childId)).status, "cancelled");
});

test("a task with the id of a deleted one runs at once on the same agent", async (t) => {
  const [{ run }, id] = [serve(t, (ctx, data) => [data, ctx.attempt]), crypto.randomUUID()];
  for (const number of [0, 1]) {
    assert.deepEqual((await run(number, { id })).result, [number, 1]);
    await client.request("DELETE", `/tasks/distributed/${id}`);
  }
});

for (const changed of [
  ["a2", "b", "c"],
  ["b", "a", "c"],
]) {
  test(`a fork with the plan ${changed} pays only for what is new`, async (t) => {
    const plans = [["a", "b", "c"], changed];
    const paid: string[] = [];
    const { run } = serve(t, async (ctx) => {
      const receipts = [];
      for (const order of await ctx.step("plan", () => plans.shift() ?? [])) {
        receipts.push(await ctx.effect("pay", () => paid.push(order) && order, { match: order }));
      }
      return ctx.call("echo", receipts);
    });
    const first = await run();
    const { id } = await client.request<{ id: string }>("POST", `/tasks/${first.id}/fork`, { body: { from_step: 1 } });
    if (changed.includes("a2")) await answer(id, false);
    assert.deepEqual(outcome(await client.wait(id, { until: "input_required" })), changed);
    assert.deepEqual(paid, [...new Set(["a", "b", "c", ...changed])]);
  });
}

test("an answer is parsed by its Zod schema, and asked for again if only Zod rejects it", async (t) => {
  const schema = z.object({
    email: z.email(),
    amount: z
      .int()
      .positive()
      .refine((amount) => amount < 100),
    tags: z.record(z.string(), z.union([z.literal(true), z.iso.date()])).default({}),
  });
  const id = await serve(t, (ctx) => ctx.ask("Refund?", { schema })).submit();
  await assert.rejects(answer(id, { amount: "1" }), { name: "ProblemError" });
  await answer(id, { email: "a@example.com", amount: 5_000 });
  assert.match((await asked(id)).prompt, /^Refund\?\n\n.*at \/amount/);
  await answer(id, { email: "a@example.com", amount: 5 });
  assert.deepEqual(outcome(await client.wait(id)), { email: "a@example.com", amount: 5, tags: {} });
});

test("an agent that a pool started on Kubernetes belongs to no node", async (t) => {
  process.env.KUBERNETES_SERVICE_HOST = "127.0.0.1";
  t.after(() => delete process.env.KUBERNETES_SERVICE_HOST);
  const labels = { "taskquorum.pool": "gpu", "taskquorum.journal": "typescript" };
  await serve(t, () => null, { id: "in-a-pod", labels, servers: servers.split(",")[0] }).run();
  const shown = await client.request<{ node_id: string }>("GET", "/agents/in-a-pod");
  assert.match(shown.node_id, /^host:/);
});
