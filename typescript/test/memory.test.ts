import assert from "node:assert/strict";
import { test } from "node:test";
import { startAgent, startSite } from "./support.ts";

// With this limit, the nodes have room for a few hundred tasks with the labels below.
process.env.TASKQUORUM_MEMORY_BYTES = String(160 << 20);
const { servers, client } = await startSite();
const labels = Object.fromEntries(Array.from({ length: 16 }, (_, at) => [`note-${at}`, "n".repeat(250)]));

test("a tree of calls that does not fit into memory finishes on two slots", { timeout: 120_000 }, async (t) => {
  startAgent(
    t,
    servers,
    {
      async count(ctx, data) {
        const depth = data as number;
        if (depth === 0) return 1;
        const counts = await Promise.all(Array.from({ length: 12 }, (_, key) => ctx.call("count", depth - 1, { key })));
        return (counts as number[]).reduce((sum, count) => sum + count, 0);
      },
    },
    { slots: 2 },
  );
  const { id } = await client.submit("count", 3, { labels });
  const done = await client.wait(id);
  assert.deepEqual([done.status, done.result], ["completed", 12 ** 3]);
});
