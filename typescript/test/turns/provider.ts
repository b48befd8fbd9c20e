// A scripted model server, which also does the work of the agents' tools. A request's first message names its script.

import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { MOCK_SERVER_OPTIONS } from "../support.ts";
import { type Body, type Entry, EVENTS, failedEvents, linesOfRequest } from "./apis.ts";
import type { Strict } from "./strict.ts";

/** The tokens that each finished response is billed. */
export const BILLED = 110;

const SCRIPT_NAME = /(?:: |^)Chat (.+?)(?: \d+)?$/m;

export interface Reply {
  reasoning?: string;
  /** It is streamed word by word, and `|` separates two deltas within a word. */
  text?: string;
  calls?: string[];
  /** The id of every call. By default, each call gets a new one. */
  callId?: string;
  input?: unknown;
  status?: number;
  /** The message of the error that goes with `status`. */
  message?: string;
  /** Whether that error arrives inside a stream that has the status 200. */
  isInStream?: boolean;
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
  /** For each of those tools, the path of the SDK that its agent has loaded. */
  readonly sdks: string[] = [];
  readonly outputs = new Map<string, string | Promise<string>>();
  /** The provider whose rules a request must obey before it gets the next reply. */
  strict: Strict | undefined;
  /** Returns the error for a request that does not get the next reply. */
  refuses: ((lines: string[]) => Reply | undefined) | undefined;
  /** The messages with which those rules have refused requests. */
  readonly refusals: string[] = [];

  /** Makes a tool wait until the returned function is called. */
  hold(tool: string): () => void {
    const { promise, resolve } = Promise.withResolvers<string>();
    this.outputs.set(tool, promise);
    return () => resolve(`${tool} done`);
  }
}

export const scripts = new Map<string, Script>();
let callCount = 0;

function stream(response: ServerResponse, path: string, reply: Reply, body: Body, strict?: Strict): void {
  const { reasoning = "", text = "", calls = [], callId, input = { order: 42 }, billed = BILLED, finishReason, end } = reply;
  // Mistral's and Gemini's chat completions have no field for reasoning.
  const hasReasoning = strict?.name !== "mistral" && strict?.name !== "gemini";
  const isSigned = strict?.name === "anthropic" || strict?.name === "gemini";
  const events = EVENTS[path]?.({
    id: String(++callCount),
    reasoning: (hasReasoning && reasoning.match(/\S+ ?/g)) || [],
    text: text.match(/[^\s|]+ ?|\s+/g) ?? [],
    calls: calls.map((name) => ({
      id: callId ?? `call${String(++callCount).padStart(5, "0")}`,
      name,
      arguments: JSON.stringify(input),
    })),
    usage: { input_tokens: billed - 10, output_tokens: 10, total_tokens: billed },
    finishReason,
    isCut: end !== undefined,
    signature: isSigned ? strict.signature(body) : undefined,
  });
  response.writeHead(200, { "content-type": "text/event-stream" });
  for (const event of events ?? []) {
    if ("response" in event) strict?.store((event.response as { output: Entry[] }).output);
    response.write(encoded(event));
  }
  if (end !== "hang") response.end();
}

async function failInStream(response: ServerResponse, path: string, status: number, message: string): Promise<void> {
  const [opening, ...errors] = failedEvents(path, status, message);
  response.writeHead(200, { "content-type": "text/event-stream" });
  response.write(encoded(opening));
  await sleep(100); // The AI SDK itself handles an error that follows within 50 ms.
  response.end(errors.map(encoded).join(""));
}

function encoded(event: object): string {
  return `${"type" in event ? `event: ${event.type}\n` : ""}data: ${JSON.stringify(event)}\n\n`;
}

export async function startProvider(): Promise<string> {
  const server = createServer(MOCK_SERVER_OPTIONS, async (request, response) => {
    const { session, tool, sdk, ...body } = (await json(request)) as Body & { session: string; tool: string; sdk: string };
    if (request.url === "/tool") {
      scripts.get(session)?.ran.push(tool);
      scripts.get(session)?.sdks.push(sdk);
      response.end((await scripts.get(session)?.outputs.get(tool)) ?? `${tool} done`);
      return;
    }
    const all = linesOfRequest(body);
    // Pydantic AI can put a text of its own before the system prompt.
    const at = all.findIndex((line) => SCRIPT_NAME.test(line));
    const lines = all.slice(at + 1);
    const script = scripts.get(SCRIPT_NAME.exec(all[at] ?? "")?.[1] ?? "");
    script?.requests.push(lines);
    const objection = script?.strict?.objection(body);
    if (objection) script?.refusals.push(objection.message);
    const reply: Reply = objection ?? script?.refuses?.(lines) ?? script?.replies.shift() ?? { status: 400 };
    const path = String(request.url).replace(/\?.*/, "");
    if (reply.status === undefined) return stream(response, path, reply, body, script?.strict);
    const { message = "The provider's private reason" } = reply;
    if (reply.isInStream) return failInStream(response, path, reply.status, message);
    response.writeHead(reply.status, { "content-type": "application/json" });
    response.end(JSON.stringify({ type: "error", error: { type: "invalid_request_error", message } }));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}
