// Tests lists of children, awaited graphs and large results on real nodes.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { type AgentOptions, type Context, GraphFailed, StepError, TaskFailed } from "../src/agent/index.ts";
import { defineTask, type wire } from "../src/index.ts";
import { TestEnvironment } from "../src/testing/index.ts";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();
console.error = () => {};

const COUNT = 1_200;
type Work = (ctx: Context, data: never) => unknown;
let typeCount = 0;

const range = (count: number, first = 0) => Array.from({ length: count }, (_, position) => first + position);
const steps = async (id: string) => (await client.request<wire.StepPage>("GET", `/tasks/${id}/steps`)).items;
const childrenOf = async (id: string) => (await client.list({ parent: id })).items;

function serve(t: TestContext, work: Work, options: AgentOptions = {}, type = `task-${++typeCount}`) {
  const run = async (data?: unknown) => client.wait((await client.submit(type, data)).id);
  return { type, run, ...startAgent(t, servers, { [type]: work }, options) };
}

async function retry(id: string, fields: wire.RetryBody = {}) {
  await client.retry(id, fields);
  return client.wait(id);
}

/** Serves a child that doubles a number and counts its runs. It fails for the numbers in `broken`. */
function serveItems(t: TestContext, brokenNumbers: number[] = []) {
  const broken = new Set(brokenNumbers);
  const runs: number[] = [];
  const double = (_: Context, number: number) => {
    runs.push(number);
    if (broken.has(number)) throw new TaskFailed("unreadable", `item ${number}`, { retryable: false });
    return 2 * number;
  };
  const definition = defineTask<number, number>(serve(t, double, { slots: 64 }).type);
  const of = (numbers: number[]) => numbers.map((task_data) => ({ task_type: definition, task_data }));
  const repeated = () => runs.filter((number, position) => runs.indexOf(number) < position).sort((one, other) => one - other);
  return { definition, broken, runs, of, repeated };
}

test("a list beyond the size of a journal is one step, with every result in order", async (t) => {
  const items = serveItems(t);
  const numbers = [...range(10_500), 7, 7];
  const task = await serve(t, (ctx): Promise<number[]> => ctx.call(items.of(numbers).values())).run();
  assert.deepEqual(
    task.result,
    numbers.map((number) => 2 * number),
  );
  const entries = (await steps(task.id)).map(({ name, map_size }) => [name, map_size]);
  assert.deepEqual(entries, [["ctx.gather", numbers.length]]);
  assert.equal(items.runs.length, numbers.length);
});

for (const count of [30, COUNT]) {
  test(`a list of ${count} throws its first error, and a retry runs only the failed children`, async (t) => {
    const items = serveItems(t, [3, 20]);
    const task = await serve(t, async (ctx) => (await ctx.call(items.of(range(count)))).length).run();
    assert.equal(task.error?.code, "unreadable");
    assert.match(String(task.error?.message), /^item 3/);
    items.broken.clear();
    assert.equal((await retry(task.id)).result, count);
    assert.deepEqual(items.repeated(), [3, 20]);
  });

  test(`a list of ${count} can return its errors, and a retry runs the failed children and what followed`, async (t) => {
    const items = serveItems(t, [3, 20]);
    const task = await serve(t, async (ctx) => {
      const results = await ctx.call(items.of(range(count)), { returnErrors: true });
      return ctx.step("report", () => range(count).filter((position) => results[position] instanceof StepError));
    }).run();
    assert.deepEqual(task.result, [3, 20]);
    items.broken.clear();
    assert.deepEqual((await retry(task.id)).result, []);
    assert.deepEqual(items.repeated(), [3, 20]);
  });

  test(`a time limit cancels a list of ${count}`, async (t) => {
    const list = range(count).map((task_data) => ({ task_type: "unserved", task_data }));
    const task = await serve(t, (ctx) =>
      ctx.call(list, { returnErrors: true, signal: ctx.timeout(1_000) }).catch(({ name }) => name),
    ).run();
    assert.equal(task.result, "TimeoutError");
    await until(async () => (await childrenOf(task.id)).every(({ status }) => status === "cancelled"));
  });
}

test("a cancelled long list resumes, and a fork shares its results", async (t) => {
  const items = serveItems(t);
  const gate = { task_type: "gate", task_data: 0 };
  const { type } = serve(t, async (ctx) => {
    const results = await ctx.call([...items.of(range(COUNT)), gate]);
    return ctx.step("count", () => results.length);
  });
  const { id } = await client.submit(type);
  await until(async () => Number((await client.get(id)).progress) > 0.999); // Only the gate is left.
  await client.cancel(id);
  assert.equal((await client.wait(id)).status, "cancelled");
  serve(t, () => 0, {}, gate.task_type);
  assert.equal((await retry(id)).result, COUNT + 1);
  const body = { from_step: (await steps(id)).at(-1)?.number };
  const fork = await client.request<{ id: string }>("POST", `/tasks/${id}/fork`, { body });
  assert.equal((await client.wait(fork.id)).result, COUNT + 1);
  assert.equal(items.runs.length, COUNT);
});

test("results beyond the size of a journal stay with the children of a short list", async (t) => {
  const { type } = serve(t, () => "x".repeat(900_000));
  const list = range(80).map((task_data) => ({ task_type: type, task_data }));
  const task = await serve(t, async (ctx) => (await ctx.call(list)).join("").length).run();
  assert.equal(task.result, 72_000_000);
});

test("new data runs only the new children", async (t) => {
  const items = serveItems(t);
  const task = await serve(t, async (ctx, first: number) => {
    const results = await ctx.call(items.of(range(COUNT, first).reverse()));
    if (first < 20) throw new TaskFailed("wrong_start", "", { retryable: false });
    return [results[0], results.at(-1)];
  }).run(0);
  await retry(task.id, { task_data: 10 });
  assert.deepEqual((await retry(task.id, { task_data: 20 })).result, [2 * (COUNT + 19), 40]);
  assert.equal(items.runs.length, COUNT + 20);
});

test("a list that differs in every run is paid once", async (t) => {
  const items = serveItems(t);
  let runs = 0;
  const task = await serve(t, async (ctx) => {
    await ctx.call(items.of(range(COUNT, COUNT * runs++)));
    throw new Error("this causes a replay");
  }).run();
  assert.equal(task.error?.code, "step_changed");
  assert.equal(items.runs.length, COUNT);
});

test("a journal with an entry for each child still replays that way", async (t) => {
  const items = serveItems(t);
  let isDeployed = false;
  const task = await serve(t, async (ctx) => {
    if (isDeployed) return (await ctx.call(items.of(range(COUNT)))).length;
    await Promise.all(range(COUNT).map((number) => ctx.call(items.definition, number)));
    throw new TaskFailed("old_code", "", { retryable: false });
  }).run();
  isDeployed = true;
  assert.equal((await retry(task.id)).result, COUNT);
  assert.equal(items.runs.length, COUNT);
});

test("a list that cannot work starts no child", async (t) => {
  const one = { task_type: "unserved" };
  const lists = {
    invalid: [...range(COUNT).map(() => one), { ...one, priority: 99 }],
    not_json: [one, { ...one, task_data: new Map() }],
    too_many_steps: range(1_000_001).map(() => one),
  };
  const { run } = serve(t, async (ctx, code: keyof typeof lists) => {
    try {
      return await ctx.call(lists[code]);
    } catch (error) {
      return ctx.step("report", () => (error as TaskFailed).code);
    }
  });
  for (const code of Object.keys(lists)) {
    const task = await run(code);
    assert.equal(task.result, code);
    assert.deepEqual(await childrenOf(task.id), []);
  }
});

test("large data and results of a long list arrive whole", async (t) => {
  const { type } = serve(t, (_, data: unknown) => data, { slots: 64 });
  const task = await serve(t, async (ctx) => {
    const list = [...range(COUNT), "y".repeat(1_500_000)].map((task_data) => ({ task_type: type, task_data }));
    return String((await ctx.call(list)).at(-1)).length;
  }).run();
  assert.equal(task.result, 1_500_000);
});

test("results that do not fit into the heap are kept for a retry on a larger agent", async (t) => {
  let runs = 0;
  const item = serve(t, () => `${runs++}`.padEnd(60_000, "x"), { slots: 64 });
  const program = `import { Agent } from ${JSON.stringify(import.meta.resolve("../src/agent/index.ts"))};
    const list = Array(${COUNT}).fill({ task_type: "${item.type}" });
    await new Agent().task("hungry", async (ctx) => (await ctx.call(list)).length).run();`;
  const startWithHeap = (mebibytes: number) => {
    const flags = [`--max-old-space-size=${mebibytes}`, "--input-type=module", "-e", program];
    const child = spawn(process.execPath, flags, { env: { TASKQUORUM_SERVER: servers }, stdio: "ignore" });
    t.after(() => child.kill("SIGKILL"));
    return child;
  };
  const small = startWithHeap(64);
  const task = await client.wait((await client.submit("hungry")).id);
  assert.equal(task.error?.code, "results_too_large");
  small.kill();
  await once(small, "exit");
  startWithHeap(512);
  assert.equal((await retry(task.id)).result, COUNT);
  assert.equal(runs, COUNT);
});

test("the test environment has an entry for each child", async () => {
  const environment = new TestEnvironment()
    .task("item", (_, number: number) => number)
    .task("job", (ctx, count: number) => ctx.call(range(count).map((task_data) => ({ task_type: "item", task_data }))));
  const task = await environment.run("job", 1_001);
  assert.deepEqual(task.result, range(1_001));
  assert.equal(task.steps.length, 1_001);
  assert.equal((await environment.run("job", 10_001)).error?.code, "too_many_steps");
});

test("a function gets the whole results of a graph, as its caller and as a dependent task", async (t) => {
  const text = serve(t, (_, length: number) => "x".repeat(length));
  const lengthsOf = (texts: object) => Object.values(texts).map((one: string) => one.length);
  const lengths = [600_000, 600_001, 600_002, 1_500_000];
  const tasks = lengths.map((task_data, position) => ({ name: `part${position}`, task_type: text.type, task_data }));
  const caller = await serve(t, async (ctx) => lengthsOf(await ctx.call({ tasks }))).run();
  assert.deepEqual(caller.result, lengths);

  const [graph] = await childrenOf(caller.id);
  const { type } = serve(t, (ctx) => Object.values(ctx.inputs).map((input) => lengthsOf(input as object)));
  const { id } = await client.submit(type, null, { dependencies: [String(graph?.id)] });
  assert.deepEqual((await client.wait(id)).result, [lengths]);
});

test("a function plans again after GraphFailed, and keeps the completed tasks", async (t) => {
  const items = serveItems(t, [2]);
  const adder = serve(t, (ctx) => Object.values(ctx.inputs).reduce((sum: number, input) => sum + Number(input), 0));
  const item = (name: string, task_data: number) => ({ name, task_type: items.definition, task_data });
  const add = (dependencies: string[]) => ({ name: "add", task_type: adder.type, dependencies });
  const failureOf = (error: unknown) => (error instanceof GraphFailed ? error : Promise.reject(error));
  const task = await serve(t, async (ctx) => {
    const refused = await ctx.call<never>({ tasks: [add(["missing"])] }).catch(failureOf);
    const failed = await ctx.call<never>({ tasks: [item("a", 1), item("b", 2), add(["a", "b"])] }).catch(failureOf);
    const results = await ctx.call({ tasks: [item("c", 3), add([String(failed.completed.a), "c"])] });
    return [refused.name, refused.code, refused.faults.length, failed.cause?.name, failed.cause?.code, results];
  }).run();
  assert.deepEqual(task.result, ["GraphFailed", "plan_refused", 1, "b", "unreadable", { add: 8 }]);
  assert.deepEqual(items.repeated(), []);
});

test("a retry after an uncaught GraphFailed keeps the graph's completed tasks", async (t) => {
  const items = serveItems(t, [1]);
  const tasks = items.of([0, 1]).map((task) => ({ ...task, name: `item${task.task_data}` }));
  const task = await serve(t, (ctx) => ctx.call({ tasks })).run();
  assert.match(String(task.error?.message), /item 1/);
  items.broken.clear();
  assert.deepEqual((await retry(task.id)).result, { item0: 0, item1: 2 });
  assert.deepEqual(items.repeated(), [1]);
});

test("a step that a background loop calls after its task has completed throws an error that names the cause", async (t) => {
  const released = Promise.withResolvers<void>();
  let late: Promise<unknown> = Promise.resolve();
  const task = await serve(t, (ctx) => {
    late = released.promise.then(() => ctx.step("flush", () => 1));
    return "done";
  }).run();
  released.resolve();
  await assert.rejects(late, {
    message: new RegExp(`^the step "flush" was called for the task ${task.id}, whose function has already finished`),
  });
  assert.equal(task.result, "done");
});
