// Tests an agent whose cluster has a machine version below the SDK's minimum. A mock server plays the node.

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { serve, startAgent, until } from "./support.ts";

const LEASE = { lease_ms: 60_000, heartbeat_ms: 1_000 };

/** Starts an agent and a node with machine version 13, and records the agent's requests and messages. */
async function belowMinimum(t: TestContext) {
  // Hooks run in this order, and the agent needs the node to unregister.
  t.after(() => agent.stop());
  const seen = { requests: [] as string[], registrationIds: [] as string[], messages: [] as string[] };
  const node = { machineVersion: 13 };
  t.mock.method(console, "error", (message: string) => seen.messages.push(message));
  const url = await serve(t, async (request, response) => {
    const body = await text(request).catch(() => "");
    const route = `${request.method} ${request.url?.replace("/api/v1", "")}`;
    seen.requests.push(route);
    if (route.endsWith("/stream")) return void response.write("\n");
    let fields = {};
    if (route.endsWith("/heartbeat")) fields = { ...LEASE, held: [], commands: [], stopping: [] };
    if (route === "POST /agents") {
      const agent_epoch = seen.registrationIds.push(JSON.parse(body).request);
      fields = { ...LEASE, agent_id: "patient", agent_epoch, machine_version: node.machineVersion };
    }
    response.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify(fields));
  });
  const agent = startAgent(t, url, { job: () => null }, { id: "patient" });
  return { ...seen, node, agent };
}

test("an agent warns once, and asks for tasks only when the machine version suffices", async (t) => {
  const { requests, registrationIds, messages, node } = await belowMinimum(t);
  await until(() => requests.length >= 4);
  assert.deepEqual(requests.slice(0, 4), ["POST /agents", "DELETE /agents/patient", "POST /agents", "DELETE /agents/patient"]);
  assert.equal(messages.length, 1);
  assert.match(
    String(messages[0]),
    /machine version 13, but this agent needs 14\. Upgrade all nodes to release 0\.8\.0 or newer/,
  );

  node.machineVersion = 14;
  await until(() => requests.includes("POST /agents/patient/stream"));
  assert.deepEqual(messages.slice(1), ["taskquorum: registered as patient; task types: job"]);
  // A node would treat a repeated id as a retry, and return the registration that has ended.
  assert.equal(new Set(registrationIds).size, registrationIds.length);
});

test("an agent can be stopped while it waits for the machine version", async (t) => {
  const { requests, agent } = await belowMinimum(t);
  await until(() => requests.includes("DELETE /agents/patient"));
  await agent.stop();
  assert.deepEqual(new Set(requests), new Set(["POST /agents", "DELETE /agents/patient"]));
});
