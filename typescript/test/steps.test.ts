// Tests that steps behave like ordinary calls, in the first attempt and in a replay.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { z } from "zod";
import { type Context, type StepError, TaskFailed } from "../src/agent/index.ts";
import { HINTS } from "../src/replay/call.ts";
import { TestEnvironment } from "../src/testing/index.ts";

console.error = () => {};

/** Returns what `work` gives in the first attempt and in a replay. */
async function twice<T>(work: (ctx: Context) => Promise<T>): Promise<T[]> {
  const seen: T[] = [];
  const environment = new TestEnvironment().task("job", async (ctx) => {
    seen.push(await work(ctx));
    ctx.log("once");
    await ctx.sleep(60_000);
  });
  const { error, logs } = await environment.run("job");
  assert.deepEqual([error, logs, seen.length], [undefined, ["once"], 2]);
  return seen;
}

test("steps and effects keep the caller's AsyncLocalStorage", async () => {
  const user = new AsyncLocalStorage();
  const read = () => user.getStore();
  const [first] = await twice((ctx) =>
    Promise.all([user.run("a", () => ctx.step("a", read)), user.run("b", () => ctx.effect("b", read))]),
  );
  assert.deepEqual(first, ["a", "b"]);
});

test("a date comes back as a date, and its text as text", async () => {
  const row = { at: new Date(5), text: new Date(5).toISOString(), all: [new Date(6)], $date: 1 };
  assert.deepEqual(await twice((ctx) => ctx.step("insert", () => row)), [row, row]);
});

test("an error keeps its cause, its code and its fields, without secrets", async () => {
  const cause = Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
  const thrown = Object.assign(new TypeError("failed", { cause }), { code: 11000, table: "users", password: "made-up" });
  for (const error of await twice((ctx) => ctx.step("a", () => Promise.reject(thrown)).catch((error: StepError) => error))) {
    assert.deepEqual(
      [error.name, error.code, Object(error).table, Object(error.cause).code],
      ["TypeError", "11000", "users", cause.code],
    );
    assert.doesNotMatch(JSON.stringify(error), /made-up/);
  }
});

test("a final error from another copy of the SDK is not retried", async () => {
  const copy = await import("../src/replay/failures.ts?copy");
  const fail = () => Promise.reject(new copy.TaskFailed("declined", "No", { retryable: false }));
  const task = await new TestEnvironment().task("job", (ctx) => ctx.step("a", fail)).run("job");
  assert.deepEqual([task.error?.code, task.attempts], ["declined", 1]);
});

test("a question takes a Zod schema", async () => {
  const task = await new TestEnvironment().task("job", (ctx) => ctx.ask("Size?", { schema: z.enum(["s", "m"]) })).run("job");
  assert.deepEqual(Object(task.questions[0]?.schema).enum, ["s", "m"]);
});

test("a call with an optional signal does not follow it if its record has not", async () => {
  const environment = new TestEnvironment().task("job", (ctx) => {
    const signal = ctx.timeout(60_000);
    return ctx.waitForSignal("go", ctx.attempt === 1 ? {} : { signal, [HINTS]: { hasOptionalSignal: true } });
  });
  assert.equal((await environment.run("job", null, { signals: [{ name: "go", value: 1, afterMs: 120_000 }] })).result, 1);
});

test("a final error stays final if its cause cannot be shown", async () => {
  const thrown = new TaskFailed("declined", "No", { retryable: false, cause: { message: Object.create(null) } });
  const task = await new TestEnvironment().task("job", () => Promise.reject(thrown)).run("job");
  assert.deepEqual([task.error?.code, task.attempts], ["declined", 1]);
});

for (const [name, returned, stored, warning] of [
  ["a Map with names", new Map([["a", new Set([1])]]), { a: [1] }, /an object or an array/],
  ["a Map with other keys", new Map([[{ id: 1 }, 2]]), [[{ id: 1 }, 2]], /an object or an array/],
] as const) {
  test(`a task that returns ${name} completes with a warning`, async () => {
    const task = await new TestEnvironment().task("job", () => returned).run("job");
    assert.deepEqual([task.result, task.warnings[0]?.code], [stored, "value_changed"]);
    assert.match(task.warnings[0]?.message ?? "", warning);
  });
}

test("a task fails if JSON cannot hold the content of a Map in its result", async () => {
  const task = await new TestEnvironment().task("job", () => ({ files: new Map([["a", Buffer.from("hi")]]) })).run("job");
  assert.equal(task.error?.code, "not_json");
  assert.match(task.error?.message ?? "", /at \/files\/a is binary data/);
});

for (const [name, fail, verifies] of [
  ["a TypeError", () => Promise.reject(new TypeError("no receipt")), 1],
  ["an error of the SDK", (ctx: Context) => ctx.addCost({ money: 0.5 }), 1],
  ["a final TaskFailed", () => Promise.reject(new TaskFailed("declined", "No", { retryable: false })), 0],
] as const) {
  test(`after ${name} in an effect, its next call runs verify ${verifies} times`, async () => {
    let count = 0;
    const environment = new TestEnvironment().task("job", async (ctx) => {
      const verify = () => ++count;
      await ctx.effect<unknown>("pay", () => fail(ctx), { verify }).catch(() => {});
      return ctx.effect("pay", () => 0, { verify });
    });
    assert.deepEqual([(await environment.run("job")).result, count], [verifies, verifies]);
  });
}

test("an ordinary retry asks neither about an effect without key and match, nor for an answer", async () => {
  let [paid, asked] = [0, 0];
  const environment = new TestEnvironment().task("job", async (ctx) => {
    await ctx.ask("Pay?");
    const receipt = await ctx.effect("pay", () => ++paid);
    await ctx.step("mail", () => assert.ok(ctx.attempt > 2));
    return receipt;
  });
  const task = await environment.run("job", null, { answers: () => ++asked > 0 });
  assert.deepEqual([task.result, paid, asked], [1, 1, 1]);
});

test("a Map is refused in a child's data, and does not excuse another value in a result", async () => {
  const environment = new TestEnvironment()
    .task("parent", (ctx) => ctx.call("child", new Map()))
    .task("mixed", () => [new Map(), Number.NaN]);
  assert.equal((await environment.run("parent")).error?.code, "not_json");
  assert.equal((await environment.run("mixed")).error?.code, "not_json");
});
