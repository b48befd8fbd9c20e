// Test helpers that start real nodes and a Python agent (tests/typescript/site.py), and simulate network faults for a client.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { createInterface } from "node:readline";
import { after, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Agent, type AgentOptions, type Context } from "../src/agent/index.ts";
import { Client } from "../src/index.ts";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));
export const PYTHON = process.env.PYTHON ?? `${ROOT}.venv/bin/python`;

export async function startSite(onEnd: (close: () => Promise<unknown>) => void = after) {
  const child = spawn(PYTHON, ["-m", "tests.typescript.site"], { cwd: ROOT, stdio: ["pipe", "pipe", "inherit"] });
  const ended = once(child, "exit");
  onEnd(() => {
    child.stdin.end();
    return ended;
  });
  const { value: line } = await createInterface(child.stdout)[Symbol.asyncIterator]().next();
  const { servers, web } = JSON.parse(line) as { servers: string; web: string };
  const post = (path: string, body: unknown = null) => fetch(web + path, { method: "POST", body: JSON.stringify(body) });
  const kill = async (whom: "agent" | "leader" | "cluster") => {
    if (!(await post(`/kill/${whom}`)).ok) throw new Error(`the ${whom} could not be killed and restarted`);
  };
  return { servers, client: new Client({ servers }), post, kill };
}

export async function until<T>(condition: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(20)) {
    const found = await condition();
    if (found) return found;
  }
  throw new Error(`timed out: ${condition}`);
}

/** Returns a `fetch` whose first `count` POST requests reach the node, but lose their responses. */
export function losingResponses(count: number): typeof fetch {
  let left = count;
  return async (url, options) => {
    const response = await fetch(url, options);
    const onlyNamesCluster = response.status === 428;
    if (options?.method !== "POST" || onlyNamesCluster || left-- <= 0) return response;
    await response.arrayBuffer();
    throw new TypeError("fetch failed", { cause: Object.assign(new Error("other side closed"), { code: "UND_ERR_SOCKET" }) });
  };
}

/** A mock server never closes an idle connection, because a request that is sent on it at that moment would fail. */
export const MOCK_SERVER_OPTIONS = { keepAliveTimeout: 0 };

/** Serves on loopback until the test ends, and returns the URL. Without a listener, the port refuses connections. */
export async function serve(t: TestContext, listener?: RequestListener): Promise<string> {
  const server = createServer(MOCK_SERVER_OPTIONS, listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  if (listener === undefined) server.close();
  else t.after(() => server.close().closeAllConnections());
  return url;
}

type Work = (ctx: Context, data: never) => unknown;

/** Runs an agent in this process until the test ends, or until `stop` is called. */
export function startAgent(t: TestContext, servers: string, tasks: Record<string, Work>, options: AgentOptions = {}) {
  const [agent, controller] = [new Agent({ servers, drainGraceMs: 0, ...options }), new AbortController()];
  for (const [type, work] of Object.entries(tasks)) agent.task(type, work, { retry: { backoff_ms: 10 } });
  const serving = agent.serve(controller.signal);
  const stop = () => {
    controller.abort();
    return serving;
  };
  t.after(stop);
  return { agent, stop, serving };
}
