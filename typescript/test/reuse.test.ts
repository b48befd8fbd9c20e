// Tests reused results and a Python client's arrays on real nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Context } from "../src/agent/index.ts";
import { startAgent, startSite } from "./support.ts";

const { client, servers } = await startSite();

const run = async (type: string, data?: unknown, reuse = "") => client.wait((await client.submit(type, data, { reuse })).id);

test("only the changed children of a second job run", async (t) => {
  const runs: number[] = [];
  const double = (_: Context, number: number) => {
    runs.push(number);
    return 2 * number;
  };
  const job = (ctx: Context, numbers: number[]) =>
    ctx.call(numbers.map((task_data) => ({ task_type: "double", task_data, reuse: "v1" })));
  startAgent(t, servers, { double, job });
  assert.deepEqual((await run("job", [1, 2])).result, [2, 4]);
  assert.deepEqual((await run("job", [2, 3])).result, [4, 6]);
  assert.deepEqual(runs.sort(), [1, 2, 3]);
  assert.ok((await run("double", 3, "v1")).reused_from);
});

test("a task that reads sessions through a client is no source", async (t) => {
  const look = async (ctx: Context) => {
    await ctx.step("list", () => client.sessions());
    return ctx.taskId;
  };
  startAgent(t, servers, { look });
  for (const _ of [1, 2]) {
    const task = await run("look", null, "v1");
    assert.equal(task.result, task.id);
  }
});

test("the packed arrays in a task's data become nested arrays", async (t) => {
  startAgent(t, servers, { echo: (_: Context, data: unknown) => data });
  const rows = { "$taskquorum.array": "<i2", shape: [2, 2], data: "AQACAAMA//8=" };
  const half = { "$taskquorum.array": "<f4", shape: [], data: "AAAAPw==" };
  const { result } = await run("echo", { "$taskquorum.arrays": true, rows, others: [half, "text"] });
  assert.deepEqual(result, {
    rows: [
      [1, 2],
      [3, -1],
    ],
    others: [0.5, "text"],
  });
});
