import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Client } from "../src/index.ts";

const servers = ["http://127.0.0.1:8001", "http://127.0.0.1:8002"];

/** Returns a `fetch` whose first server holds all requests, except for probes if it is alive. */
function network(isAlive: boolean) {
  const ports: string[] = [];
  const send: typeof fetch = async (url, options) => {
    const { port, pathname } = new URL(String(url));
    if (!pathname.endsWith("/healthz")) ports.push(port);
    else if (isAlive) return new Response("", { status: 404 });
    if (port === "8001") return new Promise((_, reject) => options?.signal?.addEventListener("abort", reject));
    return new Response(pathname.endsWith("/follow") ? 'id: 1\ndata: {"type":"end"}\n\n' : '{"status":"cancelled"}');
  };
  return { ports, fetch: send };
}

async function pass(t: TestContext, seconds: number): Promise<void> {
  for (let tick = 0; tick < seconds * 2; tick++) {
    await nextTurn();
    t.mock.timers.tick(500);
  }
}

test("a new client's wait and stream leave a frozen node within ten seconds", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
  const { ports, fetch } = network(false);
  const client = new Client({ servers, fetch, timeoutMs: 1 });
  const both = Promise.all([client.wait("task"), Array.fromAsync(client.follow("task"))]);
  await pass(t, 10);
  assert.deepEqual(ports, ["8001", "8001", "8002", "8002"]);
  await both;
});

for (const [name, isAlive, addresses, method] of [
  ["on a quiet node", true, 2, "GET"],
  ["behind a single address", false, 1, "GET"],
  ["that is unsafe to repeat", false, 2, "POST"],
] as const) {
  test(`a long poll ${name} is left alone`, async (t) => {
    t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
    const { ports, fetch } = network(isAlive);
    const client = new Client({ servers: servers.slice(0, addresses), fetch });
    const controller = new AbortController();
    const poll = client.request(method, "/slow", { query: { wait_ms: 50_000 }, signal: controller.signal });
    await pass(t, 40);
    controller.abort();
    await assert.rejects(poll, { name: "AbortError" });
    assert.deepEqual(ports, ["8001"]);
  });
}
