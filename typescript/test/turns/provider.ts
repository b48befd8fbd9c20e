// A scripted model server, which also does the work of the agents' tools. A request's first message names its script.

import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { after } from "node:test";
import { MOCK_SERVER_OPTIONS } from "../support.ts";
import { EVENTS, linesOfRequest } from "./apis.ts";

/** The tokens that each finished response is billed. */
export const BILLED = 110;

export interface Reply {
  reasoning?: string;
  text?: string;
  calls?: string[];
  /** The id of every call. By default, each call gets a new one. */
  callId?: string;
  input?: unknown;
  status?: number;
  billed?: number;
  finishReason?: string;
  /** `hang` keeps the stream open after the text, and `break` closes it there. */
  end?: "hang" | "break";
}

export class Script {
  readonly replies: Reply[] = [];
  /** The messages of each request as lines, without the first. */
  readonly requests: string[][] = [];
  /** The names of the tools that have started. */
  readonly ran: string[] = [];
  readonly outputs = new Map<string, string | Promise<string>>();

  /** Makes a tool wait until the returned function is called. */
  hold(tool: string): () => void {
    const { promise, resolve } = Promise.withResolvers<string>();
    this.outputs.set(tool, promise);
    return () => resolve(`${tool} done`);
  }
}

export const scripts = new Map<string, Script>();
let callCount = 0;

function stream(response: ServerResponse, path: string, reply: Reply): void {
  const { reasoning = "", text = "", calls = [], callId, input = { order: 42 }, billed = BILLED, finishReason, end } = reply;
  const events = EVENTS[path]?.({
    id: String(++callCount),
    reasoning: reasoning.match(/\S+ ?/g) ?? [],
    text: text.match(/\S+ ?|\s+/g) ?? [],
    calls: calls.map((name) => ({ id: callId ?? `call_${++callCount}`, name, arguments: JSON.stringify(input) })),
    usage: { input_tokens: billed - 10, output_tokens: 10, total_tokens: billed },
    isFiltered: finishReason === "content_filter",
    isCut: end !== undefined,
  });
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const event of events ?? []) {
    response.write(`${"type" in event ? `event: ${event.type}\n` : ""}data: ${JSON.stringify(event)}\n\n`);
  }
  if (end !== "hang") response.end();
}

export async function startProvider(): Promise<string> {
  const server = createServer(MOCK_SERVER_OPTIONS, async (request, response) => {
    const { session, tool, ...body } = (await json(request)) as { session: string; tool: string };
    if (request.url === "/tool") {
      scripts.get(session)?.ran.push(tool);
      response.end((await scripts.get(session)?.outputs.get(tool)) ?? `${tool} done`);
      return;
    }
    const [first = "", ...lines] = linesOfRequest(body);
    const script = scripts.get(first.replace(/^\w+: Chat /, ""));
    script?.requests.push(lines);
    const reply = script?.replies.shift() ?? { status: 400 };
    if (reply.status === undefined) return stream(response, String(request.url), reply);
    response.writeHead(reply.status, { "content-type": "application/json" });
    response.end(JSON.stringify({ error: { message: "The provider's private reason" } }));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}
