import assert from "node:assert/strict";
import { request as forward } from "node:http";
import { test } from "node:test";
import { serve, startAgent, startSite, until } from "./support.ts";

const { client, servers } = await startSite();
const [node = ""] = servers.split(",");

test("an agent moves its stream when its node stops answering heartbeats", async (t) => {
  let isFrozen = false;
  let hasStream = false;
  // After the freeze, the stream still carries empty lines. Only the heartbeats can therefore reveal the fault.
  const proxy = await serve(t, (request, response) => {
    if (isFrozen) return;
    const onward = forward(node + request.url, { method: request.method, headers: request.headers }, (answer) => {
      response.writeHead(answer.statusCode ?? 502, answer.headers);
      if (!request.url?.endsWith("/stream")) return void answer.pipe(response);
      hasStream = true;
      const timer = setInterval(() => response.write("\n"), 100);
      answer.on("data", (chunk) => isFrozen || response.write(chunk));
      response.on("close", () => {
        clearInterval(timer);
        onward.destroy();
      });
    });
    request.pipe(onward.on("error", () => response.destroy()));
  });
  startAgent(t, `${proxy},${node}`, { moved: () => "done" });
  await until(() => hasStream);
  isFrozen = true;
  const task = await client.submit("moved");
  assert.equal(await until(async () => (await client.get(task.id)).result), "done");
});
