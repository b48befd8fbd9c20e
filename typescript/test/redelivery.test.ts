// Tests an attempt that is revoked by mistake and delivered again.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Context } from "../src/agent/index.ts";
import type * as wire from "../src/wire.ts";
import { startAgent, startSite, until } from "./support.ts";

console.error = () => {};
const { servers, client } = await startSite();

/** A task that has no lost or failed attempt is in its first epoch. */
const EPOCH = 1;

type Intercept = (body: string, send: () => Promise<Response>) => Promise<Response>;

/** Passes the agent's requests through `intercept`. Returns a function that revokes an attempt, and has it delivered again. */
function tamper(t: TestContext, intercept: Intercept): (id: string) => void {
  const realFetch = fetch;
  let stream: TransformStreamDefaultController<Uint8Array> | undefined;
  t.mock.method(globalThis, "fetch", async (url: URL, options: RequestInit = {}) => {
    if (!String(url).endsWith("/stream")) return intercept(String(options.body), () => realFetch(url, options));
    const response = await realFetch(url, options);
    const start = (controller: typeof stream) => {
      stream = controller;
    };
    return new Response(response.body?.pipeThrough(new TransformStream({ start })), response);
  });
  return (id) => {
    stream?.enqueue(
      Buffer.from(`${JSON.stringify({ command: { kind: "revoke", reason: "mistake", task_id: id, epoch: EPOCH } })}\n`),
    );
    stream?.terminate();
  };
}

test("an effect's start is recorded although a record of the first run arrives late", async (t) => {
  const other = Promise.withResolvers<void>();
  const secondRun = Promise.withResolvers<void>();
  let taskId = "";
  let runs = 0;
  const revoke = tamper(t, async (body, send) => {
    if (runs === 1 && body.includes('"name":"other"')) {
      revoke(taskId);
      await secondRun.promise;
    }
    const response = await send();
    if (runs === 1 && body.includes('"name":"first"')) {
      // The record of the other step is then the next one, and comes before the effect's.
      other.resolve();
      await new Promise(setImmediate);
    }
    return response;
  });

  async function statusOfPayment(id: string) {
    const { items } = await client.request<wire.StepPage>("GET", `/tasks/${id}/steps`);
    return items.find(({ name }) => name === "pay")?.status ?? "missing";
  }

  async function order(ctx: Context) {
    taskId = ctx.taskId;
    const isSecond = ++runs === 2;
    if (isSecond) secondRun.resolve();
    const paid = Promise.withResolvers<void>();
    const pay = () => statusOfPayment(ctx.taskId).finally(paid.resolve);
    const [status] = await Promise.all([
      ctx.step("first", () => 1).then(() => ctx.effect("pay", pay)),
      ctx.step("other", () => (isSecond ? paid.promise : other.promise)),
    ]);
    return status;
  }

  startAgent(t, servers, { order });
  const task = await client.wait((await client.submit("order")).id);
  assert.deepEqual([task.result, task.attempts, runs], ["begun", 1, 2]);
});

test("the log keeps the lines of both runs", async (t) => {
  const revoke = tamper(t, (_, send) => send());
  const linesOf = async (id: string) => {
    const response = await fetch(`${servers.split(",")[0]}/api/v1/tasks/${id}/logs`);
    const lines = (await response.text()).split("\n").filter(Boolean);
    return lines.map((line) => JSON.parse(line).text);
  };
  let runs = 0;

  async function talk(ctx: Context) {
    await ctx.step("talk", async () => {
      ctx.log(`run ${++runs}`);
      if (runs === 2) return;
      await until(async () => (await linesOf(ctx.taskId)).length);
      revoke(ctx.taskId);
      await until(() => ctx.signal.aborted);
    });
  }

  startAgent(t, servers, { talk });
  const { id } = await client.wait((await client.submit("talk")).id);
  assert.deepEqual(await linesOf(id), ["run 1", "run 2"]);
});

for (const turns of [0, 1, 2, 3]) {
  test(`an attempt runs again if it is revoked ${turns} turns of the event loop after a step's record`, async (t) => {
    let taskId = "";
    let runs = 0;
    async function revokeLater() {
      for (let turn = 0; turn < turns; turn++) await new Promise(setImmediate);
      revoke(taskId);
    }
    const revoke = tamper(t, async (body, send) => {
      const response = await send();
      if (runs > 1 || !body.includes('"name":"first"')) return response;
      const buffered = new Response(await response.text(), response);
      void revokeLater();
      return buffered;
    });

    async function job(ctx: Context) {
      taskId = ctx.taskId;
      const run = ++runs;
      await ctx.step("first", () => 1);
      await ctx.step("second", () => until(() => run === 2 || ctx.signal.aborted));
      return run;
    }

    startAgent(t, servers, { job });
    const task = await client.wait((await client.submit("job")).id, { signal: AbortSignal.timeout(30_000) });
    assert.deepEqual([task.result, task.attempts], [2, 1]);
  });
}

for (const [kind, options, isKnownToAgent] of [
  ["step", {}, true],
  ["effect", {}, true],
  ["step", { estimate: { tokens: 5 } }, false],
  ["effect", { verify: () => false as const }, false],
] as const) {
  const knower = isKnownToAgent ? "the agent" : "only the node";
  test(`the ${kind} is not called again if ${knower} has the first run's late result`, async (t) => {
    const isStarting = Promise.withResolvers<void>();
    const isRecorded = Promise.withResolvers<void>();
    const isReceived = Promise.withResolvers<void>();
    let taskId = "";
    let runs = 0;
    let calls = 0;
    const revoke = tamper(t, async (body, send) => {
      if (runs === 1 && body.includes('"status":"completed"')) {
        revoke(taskId);
        await isStarting.promise;
        return send().finally(isRecorded.resolve);
      }
      if (runs === 2 && body.includes('"begun":[{')) {
        isStarting.resolve();
        await (isKnownToAgent ? isReceived : isRecorded).promise;
      }
      return send();
    });

    async function order(ctx: Context) {
      taskId = ctx.taskId;
      runs++;
      // An open wait makes the agent follow the journal.
      if (isKnownToAgent) void ctx.waitForSignal("never");
      const result = await ctx[kind]("pay", () => ++calls, options);
      isReceived.resolve();
      return result;
    }

    const type = `${kind}-${isKnownToAgent}`;
    startAgent(t, servers, { [type]: order });
    const task = await client.wait((await client.submit(type)).id, { signal: AbortSignal.timeout(30_000) });
    assert.deepEqual([task.result, calls, runs], [1, 1, 2]);
  });
}
