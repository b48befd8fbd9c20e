import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../src/index.ts";

const servers = ["http://127.0.0.1:8001", "http://127.0.0.1:8002"];

/** Imitates two nodes. Each has the ids of its cluster and of that cluster's predecessors, or none while it is down. */
function network(nodes: Record<string, string[]>) {
  const writes: string[] = [];
  const names: (string | null)[] = [];
  const refusal = (status: number, code: string, cluster_id?: string) =>
    Response.json(
      { status, code, detail: code, cluster_id },
      { status, headers: { "Content-Type": "application/problem+json" } },
    );
  const send: typeof fetch = async (url, options) => {
    const [id, ...earlier] = nodes[new URL(String(url)).port] ?? [];
    const named = new Headers(options?.headers).get("Taskquorum-Cluster");
    names.push(named);
    if (id === undefined)
      throw new TypeError("fetch failed", { cause: Object.assign(new Error("down"), { code: "ECONNREFUSED" }) });
    if (named === "unknown" || earlier.includes(String(named))) return refusal(428, "cluster_id_required", id);
    if (named !== null && named !== id) return refusal(503, "other_cluster");
    writes.push(id);
    return Response.json({});
  };
  return { writes, names, fetch: send };
}

test("a client follows only a restored cluster, and never returns to the earlier one", async () => {
  const nodes: Record<string, string[]> = { 8001: ["old"], 8002: ["separate"] };
  const { writes, fetch } = network(nodes);
  const client = new Client({ servers, fetch, timeoutMs: 200 });
  const write = () => client.request("POST", "/tasks/distributed");
  await write();
  nodes[8001] = [];
  await assert.rejects(write());
  nodes[8002] = ["restored", "old"];
  await write();
  Object.assign(nodes, { 8001: ["old"], 8002: [] });
  await assert.rejects(write());
  assert.deepEqual(writes, ["old", "restored"]);
});

test("a client with one address names no cluster", async () => {
  const { names, fetch } = network({ 8001: ["any"] });
  await new Client({ servers: servers.slice(0, 1), fetch }).request("POST", "/tasks/distributed");
  assert.deepEqual(names, [null]);
});
