import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../src/index.ts";

/** Imitates a node, and counts the requests that are open at once. */
function fakeNode(canShare: boolean) {
  const finished = new Set<string>();
  const requests = { open: 0, peak: 0 };
  const taskOf = (id: string) => ({ id, status: finished.has(id) ? "cancelled" : "pending" });
  const send: typeof fetch = async (address, options) => {
    const url = new URL(String(address));
    const isShared = url.pathname.endsWith("/wait-any");
    if (isShared && !canShare) return new Response("", { status: 404 });
    const id = url.pathname.slice(-36);
    const ids: string[] = isShared ? JSON.parse(String(options?.body)).ids : [id];
    const settled = () => ids.filter((one) => finished.has(one));
    const isHeld = url.searchParams.get("wait_ms") !== "0";
    requests.open += 1;
    requests.peak = Math.max(requests.peak, requests.open);
    try {
      do await sleep(isHeld ? 100 : 1, undefined, { signal: options?.signal ?? undefined });
      while (isHeld && settled().length === 0);
    } finally {
      requests.open -= 1;
    }
    return Response.json(isShared ? { items: settled().map(taskOf), unknown: [] } : taskOf(id));
  };
  return { finished, requests, client: new Client({ servers: "http://127.0.0.1:8001", fetch: send }) };
}

for (const [name, canShare, peakMax] of [
  ["plain waits", true, 110],
  ["waits behind a proxy that rejects shared requests", false, 550],
] as const) {
  test(`700 ${name} use a limited number of connections, and end separately`, { timeout: 60_000 }, async (t) => {
    const { finished, requests, client } = fakeNode(canShare);
    const ids = Array.from({ length: 700 }, () => crypto.randomUUID());
    const finishAll = () => {
      for (const id of ids) finished.add(id);
    };
    t.after(finishAll);
    const waits = ids.map((id) => client.wait(id));
    await assert.rejects(client.wait(crypto.randomUUID(), { signal: AbortSignal.timeout(200) }), { name: "TimeoutError" });
    finished.add(String(ids.at(-1)));
    assert.equal((await Promise.race(waits)).id, ids.at(-1));
    finishAll();
    assert.deepEqual(
      await Promise.all(waits),
      ids.map((id) => ({ id, status: "cancelled" })),
    );
    assert.ok(requests.peak <= peakMax, `${requests.peak} requests were open at once`);
  });
}

test("every wait for a status holds a request, so that it cannot miss a brief one", async () => {
  const { finished, requests, client } = fakeNode(true);
  const ids = Array.from({ length: 700 }, () => crypto.randomUUID());
  const waits = ids.map((id) => client.wait(id, { until: "running" }));
  for (const id of ids) finished.add(id);
  await Promise.all(waits);
  assert.equal(requests.peak, 700);
});
