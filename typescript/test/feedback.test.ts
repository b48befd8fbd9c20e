import assert from "node:assert/strict";
import { request as forward } from "node:http";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { AgentOptions, Context } from "../src/agent/index.ts";
import { type RunOptions, TestEnvironment } from "../src/testing/index.ts";
import { serve, startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();
const [node = ""] = servers.split(",");
console.error = () => {};

type Work = (ctx: Context) => unknown;
type AgentShown = {
  labels: Record<string, string>;
  learned?: { load: { memory: number }; capabilities: Record<string, number> };
};
type Sent = { load?: object; progress?: { sequence: number }[]; results?: { quality?: number }[] };

const run = (work: Work, options?: RunOptions) => new TestEnvironment().task("job", work).run("job", null, options);
const agentOf = (id: string) => client.request<AgentShown>("GET", `/agents/${id}`);

/** Runs an agent behind a proxy that records its requests. */
async function watch(t: TestContext, tasks: Record<string, Work>, options: AgentOptions = {}) {
  // Hooks run in this order, and the agent needs the proxy to unregister.
  t.after(() => agent.stop());
  const watched = { heartbeats: [] as Sent[], reports: [] as Sent[] };
  const url = await serve(t, async (request, response) => {
    const body = await text(request).catch(() => "{}");
    if (request.url?.endsWith("/heartbeat")) watched.heartbeats.push(JSON.parse(body));
    if (request.url?.endsWith("/report")) watched.reports.push(JSON.parse(body));
    const onward = forward(node + request.url, { method: request.method, headers: request.headers }, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
    });
    response.on("close", () => onward.destroy());
    onward.on("error", () => response.destroy()).end(body);
  });
  const agent = startAgent(t, url, tasks, options);
  return watched;
}

for (const keptMax of [0, 8]) {
  const how = keptMax === 0 ? "replayed" : "kept in memory";

  test(`the last quality and the progress survive a wait of a function that is ${how}`, async (t) => {
    const finish = Promise.withResolvers<void>();
    t.after(() => finish.resolve());
    const work: Work = async (ctx) => {
      ctx.setQuality(0.9);
      ctx.setQuality(0);
      ctx.progress(0.1, "drafted");
      ctx.progress(0.5);
      await ctx.waitForSignal("go");
      await ctx.step("finish", () => finish.promise);
    };
    const watched = await watch(t, { [`rated${keptMax}`]: work }, { keptMax });
    const { id } = await client.submit(`rated${keptMax}`);
    await client.wait(id, { until: "input_required" });
    await until(async () => (await client.get(id)).assigned_agent_id === null);
    await client.sendSignal(id, "go");
    await until(async () => {
      const task = await client.get(id);
      return task.attempts === 2 && task.progress === 0.5 && task.progress_message === "drafted";
    });
    finish.resolve();
    assert.equal((await client.wait(id)).status, "completed");
    assert.equal(watched.reports.flatMap(({ results = [] }) => results).at(-1)?.quality, 0);
  });

  test(`a function that is ${how} sees the devices of its current attempt`, async (t) => {
    const release = Promise.withResolvers<void>();
    t.after(() => release.resolve());
    const held: number[] = [];
    const tasks: Record<string, Work> = {
      [`moves${keptMax}`]: async (ctx) => {
        const before = await ctx.step("before", () => ctx.devices);
        await ctx.waitForSignal("go");
        return [before, await ctx.step("after", () => ctx.devices)];
      },
      [`holds${keptMax}`]: (ctx) => {
        held.push(...ctx.devices);
        return release.promise;
      },
      [`plain${keptMax}`]: (ctx) => ctx.devices,
    };
    startAgent(t, servers, tasks, { keptMax, resources: { gpu_milli: 2000, "gpu_milli/device": 1000 } });
    const options = { requirements: { resources: { gpu_milli: 1000 } } };
    const { id } = await client.submit(`moves${keptMax}`, null, options);
    await client.wait(id, { until: "input_required" });
    await until(async () => (await client.get(id)).assigned_agent_id === null);
    await client.submit(`holds${keptMax}`, null, options);
    await until(() => held.length > 0);
    await client.sendSignal(id, "go");
    assert.deepEqual(held, [0]);
    assert.deepEqual((await client.wait(id)).result, [[0], [1]]);
    assert.deepEqual((await client.wait((await client.submit(`plain${keptMax}`)).id)).result, []);
    release.resolve();
  });
}

test("a poor quality lowers the agent's learned level", async (t) => {
  startAgent(t, servers, { poor: (ctx) => ctx.setQuality(0.1) }, { id: "poor", capabilities: { prose: 0.8 } });
  const requirements = { capabilities: { prose: { min: 0.5 } } };
  await until(async () => {
    const { id } = await client.submit("poor", null, { requirements });
    assert.equal((await client.wait(id)).status, "completed");
    const { learned } = await agentOf("poor");
    return (learned?.capabilities.prose ?? 1) < 0.8;
  });
});

test("frequent progress takes few reports, which are numbered together with the log's", async (t) => {
  const work: Work = async (ctx) => {
    for (let done = 1; done <= 1_000; done++) {
      ctx.progress(done / 2_000, `item ${done} \0\ud800`.padEnd(done === 500 ? 9_000 : 0));
      if (done % 250 === 0) ctx.log(`${done} done`);
      if (done % 100 === 0) await delay(50);
    }
  };
  const watched = await watch(t, { frequent: work });
  const task = await client.wait((await client.submit("frequent")).id);
  assert.deepEqual([task.progress, task.progress_message], [1, "item 1000 \ufffd\ufffd"]);
  const numbers = watched.reports.flatMap(({ progress = [] }) => progress).map(({ sequence }) => sequence);
  assert.ok(numbers.length <= 15, `${numbers.length} reports were sent`);
  assert.deepEqual(
    numbers,
    numbers.map((_, at) => at + 1),
  );
});

test("the scheduler knows the agent's load", async (t) => {
  startAgent(t, servers, { loaded: () => null }, { id: "loaded" });
  await client.wait((await client.submit("loaded")).id);
  await until(async () => ((await agentOf("loaded")).learned?.load.memory ?? 0) > 0);
  assert.equal((await agentOf("loaded")).labels["taskquorum.load"], "rank");
});

test("the first heartbeat already has the load", async (t) => {
  const watched = await watch(t, { unused: () => null });
  const { load = {} } = await until(() => watched.heartbeats[0]);
  assert.deepEqual(Object.keys(load), ["cpu", "memory", "network"]);
});

test("an agent that has no room for another label works without reporting its load", async (t) => {
  const labels = Object.fromEntries(Array.from({ length: 61 }, (_, at) => [`label-${at}`, "x"]));
  const watched = await watch(t, { labelled: () => "done" }, { labels });
  assert.equal((await client.wait((await client.submit("labelled")).id)).result, "done");
  await until(() => watched.heartbeats.length >= 2);
  assert.ok(watched.heartbeats.every(({ load }) => load === undefined));
});

test("the test environment has the devices, the last progress and the quality after any crash", async () => {
  const environment = new TestEnvironment().task("job", async (ctx) => {
    ctx.setQuality(await ctx.step("rate", () => 0.7));
    ctx.progress(0.5, "rated");
    await ctx.sleep(60_000);
    ctx.progress(0.75);
    return ctx.step("render", () => ctx.devices);
  });
  for await (const task of environment.crashEverywhere("job", null, { devices: [0, 2] })) {
    assert.deepEqual([task.result, task.quality, task.progress, task.progress_message], [[0, 2], 0.7, 0.75, "rated"]);
  }
  const plain = await run((ctx) => [ctx.devices, Object.isFrozen(ctx.devices)]);
  assert.deepEqual([plain.result, plain.quality, plain.progress], [[[], true], undefined, undefined]);
});

test("a quality or a progress must be a number from 0 to 1", async () => {
  for (const method of ["setQuality", "progress"] as const) {
    for (const value of [-0.1, 80, NaN, "0.5", true, null, undefined, 1n]) {
      const { error, attempts } = await run((ctx) => ctx[method](value as number));
      assert.deepEqual([error?.code, attempts], ["invalid_option", 1]);
      assert.match(error?.message ?? "", new RegExp(`ctx.${method} needs a number from 0 to 1, got '?${value}`));
    }
  }
});

test("a step can report progress, but no quality", async () => {
  const task = await run((ctx) =>
    ctx.step("rate", () => {
      ctx.progress(0.2);
      ctx.setQuality(1);
    }),
  );
  assert.deepEqual([task.status, task.progress], ["failed", 0.2]);
  assert.match(task.error?.message ?? "", /ctx.setQuality was called inside a step/);
});
