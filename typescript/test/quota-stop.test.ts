// Tests the cost of a call that is aborted while it waits for a quota.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();

for (const kind of ["step", "effect"] as const) {
  test(`an aborted ${kind} costs nothing, even if its quota has room soon afterwards`, async (t) => {
    await client.quotas.put(kind, { concurrency: 1 });
    let isHeld = false;
    let isAborted = false;
    let hasRun = false;
    const hold = () => {
      isHeld = true;
      return until(() => isAborted);
    };
    const work = () => {
      hasRun = true;
    };
    startAgent(t, servers, {
      hold: (ctx) => ctx.step("hold", hold, { quota: kind }),
      async wait(ctx) {
        const stop = new AbortController();
        const options = { quota: kind, estimate: { tokens: 1_000 }, signal: stop.signal };
        const call = ctx[kind]("model", work, options).catch(() => {});
        await ctx.sleep(500);
        stop.abort();
        await call;
        await ctx.step("after", () => {});
        isAborted = true;
      },
    });
    await client.submit("hold");
    await until(() => isHeld);
    const { id } = await client.submit("wait");
    await until(async () => (await client.get(id)).status === "completed");
    assert.equal(hasRun, false);
    assert.equal((await client.cost(id)).total.tokens ?? 0, 0);
  });
}
