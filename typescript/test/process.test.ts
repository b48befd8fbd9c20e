// Tests agents in processes of their own, because these cases end or block a process.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { startSite } from "./support.ts";

const { client, servers } = await startSite();

function start(t: TestContext, type: string, work: string, env = {}) {
  const program = `import { setTimeout as sleep } from "node:timers/promises";
    import { Agent } from ${JSON.stringify(import.meta.resolve("../src/agent/index.ts"))};
    await new Agent().task("${type}", ${work}, { retry: { max_attempts: 1 } }).run();`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program], { env: { TASKQUORUM_SERVER: servers, ...env } });
  t.after(() => child.kill("SIGKILL"));
  const submit = async (data?: unknown) => (await client.submit(type, data)).id;
  return {
    child,
    submit,
    ended: Promise.all([once(child, "exit"), text(child.stderr)]).then(([[code], log]) => ({ code, log })),
  };
}

test("a step that blocks the event loop for longer than the lease keeps its task", async (t) => {
  const { submit } = start(
    t,
    "block",
    `(ctx) => ctx.step("block", () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 6000))`,
  );
  const task = await client.wait(await submit());
  assert.deepEqual([task.result, task.attempts], ["timed-out", 1]);
});

test("an unhandled error fails only its own task", async (t) => {
  const work = `async (ctx, kind) => {
    if (kind === "rejection") Promise.reject(new Error(kind));
    if (kind === "timer") setTimeout(() => { throw new Error(kind); }, 1);
    if (kind === "microtask") queueMicrotask(() => { throw new Error(kind); });
    if (kind === "branch") (async () => ctx.step("fails", () => Promise.reject(new Error(kind))))();
    const listen = ({ signal }) => sleep(100, signal.addEventListener("abort", () => { throw new Error(kind); }));
    if (kind === "listener") await ctx.step("listens", listen, { timeoutMs: 1 }).catch(() => {});
    return ctx.step("slow", () => sleep(200, kind));
  }`;
  const { submit } = start(t, "stray", work);
  const tasks = await Promise.all(
    ["rejection", "timer", "microtask", "listener", "branch", "none"].map(async (kind) => client.wait(await submit(kind))),
  );
  assert.deepEqual(
    tasks.map((task) => task.result ?? `failed: ${task.error?.message}`),
    ["failed: rejection", "failed: timer", "failed: microtask", "failed: listener", "branch", "none"],
  );
});

test("SIGTERM lets a running task finish, and the process then ends by itself", async (t) => {
  const { child, submit, ended } = start(t, "drain", `(ctx) => ctx.step("slow", () => sleep(1000, "done"))`);
  const id = await submit();
  await client.wait(id, { until: "running" });
  child.kill("SIGTERM");
  assert.deepEqual([(await ended).code, (await client.get(id)).result], [0, "done"]);
});

test("a pool's variables name the agent, and end it after its tasks or when it is idle", async (t) => {
  const labels = { "taskquorum.pool": "p", "taskquorum.journal": "typescript" };
  const pooled = { TASKQUORUM_AGENT_ID: "job-1", TASKQUORUM_AGENT_LABELS: JSON.stringify(labels), TASKQUORUM_AGENT_TASKS: "1" };
  const { submit, ended } = start(t, "pooled", "() => 1", pooled);
  const ids = [await submit(), await submit()];
  assert.equal((await ended).code, 0);
  const tasks = await Promise.all(ids.map((id) => client.get(id)));
  assert.deepEqual(tasks.map(({ status }) => status).sort(), ["completed", "ready"]);
  assert.equal((await client.request<{ status: string }>("GET", "/agents/job-1")).status, "left");
  assert.equal((await start(t, "idle", "() => 1", { TASKQUORUM_AGENT_IDLE: "0.2" }).ended).code, 0);
  const unlabelled = await start(t, "idle", "() => 1", { TASKQUORUM_AGENT_LABELS: "taskquorum.pool=p" }).ended;
  assert.match(unlabelled.log, /Add "taskquorum.journal: typescript" to its agent.labels/);
});
