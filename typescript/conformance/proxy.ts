// A proxy that injects faults between the agents and a node. It drops responses, duplicates requests and assignments, and falsely
// tells agents that they have lost attempts.

import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import { buffer, json } from "node:stream/consumers";

/** Starts a proxy for `node`. `share` is the probability with which it injects each fault. */
export async function faultyProxy(node: string, share: number) {
  const faults = { lost: 0, repeated: 0, redelivered: 0 };
  const hits = (kind: keyof typeof faults, factor = 1) => Math.random() < share * factor && ++faults[kind];
  const streams = new Set<() => void>();
  const server = createServer(async (incoming, outgoing) => {
    const { method, headers, url = "" } = incoming;
    const body = await buffer(incoming).catch(() => undefined);
    const send = () =>
      request(node + url, { method, headers })
        .on("error", () => outgoing.destroy())
        .end(body);
    const forwarded = send();
    const [response] = await once(forwarded, "response").catch(() => []);
    if (body === undefined || response === undefined) return outgoing.destroy();
    response.on("error", () => outgoing.destroy());
    const isWrite = /\/(steps|steps\/call|steps\/await|report)$/.test(url) && method === "POST";
    if (isWrite && hits("repeated")) setTimeout(() => send().on("response", (late) => late.resume()), 300 * Math.random());
    if (isWrite && hits("lost")) return response.resume().on("end", () => outgoing.destroy());
    if (url.endsWith("/heartbeat") && response.statusCode === 200) {
      // Simulate a mistaken revocation by removing attempts from the heartbeat's response, so that the agent drops them. Then
      // close the streams, so that the node delivers those attempts again with the same epoch.
      const answer = (await json(response).catch(() => ({ held: [] }))) as { held: unknown[] };
      const held = answer.held.filter(() => !hits("redelivered", 3));
      if (held.length < answer.held.length) setTimeout(() => [...streams].map((close) => close()), 200);
      return outgoing.writeHead(200, { "Content-Type": "application/json" }).end(JSON.stringify({ ...answer, held }));
    }
    outgoing.writeHead(response.statusCode, response.headers);
    if (!url.endsWith("/stream") || response.statusCode !== 200) return response.pipe(outgoing);
    const close = () => outgoing.destroy();
    streams.add(close);
    outgoing.on("close", () => streams.delete(close) && forwarded.destroy());
    createInterface(response)
      .on("line", (line) => outgoing.write(`${line}\n`.repeat(line.startsWith('{"assign"') && hits("repeated") ? 2 : 1)))
      .on("error", close)
      .on("close", close);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    faults,
    close: () => server.close().closeAllConnections(),
  };
}
