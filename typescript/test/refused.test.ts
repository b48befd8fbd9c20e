import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../src/index.ts";
import { serve } from "./support.ts";

test("a refused stream logs the reason once, and keeps trying", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  let requests = 0;
  const url = await serve(t, (_, response) => {
    requests += 1;
    if (requests > 3) return response.end('id: 1\ndata: {"type":"end"}\n\n');
    response.writeHead(429, { "Content-Type": "application/problem+json" });
    return response.end(JSON.stringify({ status: 429, code: "busy", detail: "too many streams" }));
  });
  assert.deepEqual(await Array.fromAsync(new Client(url).follow("task")), [{ type: "end", id: "1" }]);
  assert.equal(warn.mock.callCount(), 1);
  assert.match(warn.mock.calls[0]?.arguments[0], /was refused.*too many streams/);
});
