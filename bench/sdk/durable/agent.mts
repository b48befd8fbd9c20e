// The agent of `python -m bench.sdk.durable.typescript`. It has the same program and slots as the Python agent.

import { Agent } from "../../../typescript/src/agent/index.ts";

await new Agent({ slots: 300 })
  .task("steps", async (ctx, count: number) => {
    let number = 0;
    for (let step = 0; step < count; step++) number = await ctx.step("add", async () => number + 1, { match: number });
    return number;
  })
  .run();
