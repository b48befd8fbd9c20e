// A scripted server with OpenAI's chat API, which also does the work of the agents' tools. A request's first message names its script.

import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { after } from "node:test";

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

interface Message {
  role: string;
  content: null | string | { text?: string; image_url?: { url: string } }[];
  tool_calls?: { function: { name: string } }[];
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

function linesOf({ role, content, tool_calls = [] }: Message): string[] {
  const texts = Array.isArray(content) ? content.map((part) => part.text ?? part.image_url?.url) : [content];
  return [...texts.filter(Boolean).map((text) => `${role}: ${text}`), ...tool_calls.map((call) => `call: ${call.function.name}`)];
}

function stream(
  response: ServerResponse,
  { reasoning = "", text = "", calls = [], callId, input = { order: 42 }, billed = BILLED, finishReason = "stop", end }: Reply,
): void {
  const send = (delta: object, finish_reason: string | null = null, usage?: object) => {
    const choices = [{ index: 0, delta: { role: "assistant", ...delta }, finish_reason }];
    response.write(
      `data: ${JSON.stringify({ id: "c", object: "chat.completion.chunk", created: 1, model: "gpt-4o", choices, usage })}\n\n`,
    );
  };
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const word of reasoning.match(/\S+ ?/g) ?? []) send({ reasoning_content: word });
  for (const word of text.match(/\S+ ?|\s+/g) ?? []) send({ content: word });
  if (end === "break") response.end();
  if (end) return;
  for (const [index, name] of calls.entries()) {
    const id = callId ?? `call_${++callCount}`;
    send({ tool_calls: [{ index, id, type: "function", function: { name, arguments: JSON.stringify(input) } }] });
  }
  send({}, calls.length > 0 ? "tool_calls" : finishReason, {
    prompt_tokens: billed - 10,
    completion_tokens: 10,
    total_tokens: billed,
  });
  response.end("data: [DONE]\n\n");
}

export async function startProvider(): Promise<string> {
  const server = createServer(async (request, response) => {
    const { session, tool, messages } = (await json(request)) as { session: string; tool: string; messages: Message[] };
    if (request.url === "/tool") {
      scripts.get(session)?.ran.push(tool);
      response.end((await scripts.get(session)?.outputs.get(tool)) ?? `${tool} done`);
      return;
    }
    const [first = "", ...lines] = messages.flatMap(linesOf);
    const script = scripts.get(first.replace(/^\w+: Chat /, ""));
    script?.requests.push(lines);
    const reply = script?.replies.shift() ?? { status: 400 };
    if (reply.status === undefined) return stream(response, reply);
    response.writeHead(reply.status, { "content-type": "application/json" });
    response.end(JSON.stringify({ error: { message: "The provider's private reason" } }));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}
