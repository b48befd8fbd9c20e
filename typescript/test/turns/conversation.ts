// Connects a page, the routes of one language, an agent and a scripted provider.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { after } from "node:test";
import type { UIMessage } from "ai";
import { answerChat, chatMessages, chatResponse, type SubmitChatOptions, submitChat } from "../../src/chat/index.ts";
import type { ProblemError } from "../../src/index.ts";
import type { TurnRecord } from "../../src/turns/records.ts";
import { Page } from "../page.ts";
import { PYTHON, ROOT, startSite, until } from "../support.ts";
import { type Reply, Script, scripts, startProvider } from "./provider.ts";

export const site = await startSite();
export const { client } = site;
const env = { ...process.env, TASKQUORUM_SERVER: site.servers, OPENAI_BASE_URL: await startProvider(), OPENAI_API_KEY: "none" };
await client.budgets.put("support", { each: { tokens: 10_000_000 } });

const asResponse = (result: Promise<unknown>) =>
  result.then(
    (value) => Response.json(value ?? null),
    (error: ProblemError) => new Response(error.message, { status: error.status ?? 500 }),
  );

const ROUTES = {
  TypeScript: {
    submit: (type: string, body: unknown, options: SubmitChatOptions) => asResponse(submitChat(client, type, body, options)),
    stream: (id: string) => chatResponse(client, id),
    answer: (id: string, question: string, value: unknown) => asResponse(answerChat(client, id, question, value)),
  },
  Python: {
    submit: (type: string, body: unknown, options: SubmitChatOptions) => site.post(`/submit/${type}`, [body, options]),
    stream: (id: string) => site.post(`/stream/${id}`),
    answer: (id: string, question: string, value: unknown) => site.post(`/answer/${id}`, [question, value]),
  },
};

export class Adapter {
  readonly type: string;
  readonly language: keyof typeof ROUTES;
  #agent: ChildProcess;

  constructor(type: string) {
    this.type = type;
    this.language = type === "ai-sdk" ? "Python" : "TypeScript";
    this.#agent = this.#start();
    after(() => this.#agent.kill("SIGKILL"));
  }

  /** `sources` is a copy of the project with the SDKs that the new agent uses. */
  async killAndRestart(sources?: string): Promise<void> {
    this.#agent.kill("SIGKILL");
    await once(this.#agent, "exit");
    this.#agent = this.#start(sources);
  }

  #start(sources?: string): ChildProcess {
    const stdio = process.env.SHOW_AGENTS ? "inherit" : "ignore";
    if (this.type === "ai-sdk") {
      return spawn(process.execPath, [`${sources ?? ROOT}/typescript/test/turns/ai-sdk-chat.ts`], { cwd: ROOT, env, stdio });
    }
    const own = sources === undefined ? env : { ...env, PYTHONPATH: `${sources}/pysrc` };
    return spawn(PYTHON, ["-m", `tests.typescript.chat_agents.${MODULES[this.type]}`, this.type], { cwd: ROOT, env: own, stdio });
  }
}

/** The module of each Python column in tests/typescript/chat_agents. */
const MODULES: Record<string, string> = {
  "pydantic-ai": "pydantic_ai",
  "openai-agents": "openai_agents",
  langchain: "langchain",
  "chat-loop": "loops",
  "responses-loop": "loops",
  "anthropic-loop": "loops",
};

/** The columns that `ADAPTERS` lists, or else all. Each agent works behind the routes of the other language. */
export const ADAPTERS = (process.env.ADAPTERS?.split(",") ?? ["ai-sdk", ...Object.keys(MODULES)]).map(
  (type) => new Adapter(type),
);

/** Leaves out the fields that exist only in a stream. */
function comparable({ id, role, parts, metadata }: UIMessage) {
  const stored = parts.map((part) => (part.type === "reasoning" || part.type === "text" ? { ...part, id: undefined } : part));
  return JSON.parse(JSON.stringify({ id, role, parts: stored, ended: (metadata as { ended?: string })?.ended }));
}

export class Conversation extends Script {
  readonly session = `ann/${scripts.size}`;
  readonly budget = `support/${scripts.size}`;
  readonly adapter: Adapter;
  readonly routes: (typeof ROUTES)["Python"];
  /** The task type and the further options of the next turns. */
  type: string;
  options: Partial<SubmitChatOptions> = {};
  page = this.#newPage();
  turn = "";
  /** Everything that has been sent to the page. */
  received = "";
  #streaming: Promise<void> | undefined;

  constructor(adapter: Adapter) {
    super();
    this.adapter = adapter;
    this.type = adapter.type;
    this.routes = ROUTES[adapter.language];
    scripts.set(this.session, this);
  }

  submit(body: unknown): Promise<Response> {
    return this.routes.submit(this.type, body, { session: this.session, budget: this.budget, ...this.options });
  }

  #newPage(): Page {
    return new Page(async (_url, request) => {
      if (request?.method === "POST") {
        const response = await this.submit(JSON.parse(String(request.body)));
        if (!response.ok) return response;
        this.turn = (await response.json()) as string;
      }
      const recorder = new TransformStream({
        transform: (chunk, stream) => {
          this.received += Buffer.from(chunk).toString();
          stream.enqueue(chunk);
        },
      });
      return new Response((await this.routes.stream(this.turn)).body?.pipeThrough(recorder));
    });
  }

  /** Sends a message, and returns when its turn has been submitted. */
  async start(message: string | Parameters<Page["sendMessage"]>[0], ...replies: Reply[]): Promise<void> {
    const previous = this.turn;
    this.replies.push(...replies);
    this.#streaming = this.page.sendMessage(typeof message === "string" ? { text: message } : message);
    await until(() => this.turn !== previous && this.page.lastMessage?.id === this.turn);
  }

  /** Waits for the reply, checks that the page has exactly the stored messages, and returns the reply's parts as lines. */
  async finish(): Promise<string[]> {
    await this.#streaming;
    assert.deepEqual(this.page.messages.map(comparable), (await this.messages({ last: 100 })).messages.map(comparable));
    assert.equal(this.page.lastMessage?.id, this.turn);
    const unexpected = (await client.get(this.turn)).warnings?.filter(
      ({ code }) => !["reply_failed", "history_reduced"].includes(code),
    );
    assert.deepEqual(unexpected ?? [], []);
    return this.page.shown;
  }

  async say(...args: Parameters<Conversation["start"]>): Promise<string[]> {
    await this.start(...args);
    return this.finish();
  }

  async reload(): Promise<void> {
    await this.page.stop();
    const { messages, current_turn } = await this.messages();
    this.page = this.#newPage();
    this.page.messages = messages;
    this.#streaming = current_turn ? this.page.resumeStream() : undefined;
  }

  async answer(isApproved: boolean): Promise<void> {
    await this.shows("refund approval-requested");
    assert.equal((await this.routes.answer(this.turn, String(this.page.questionId), isApproved)).status, 200);
  }

  async stop(): Promise<string[]> {
    // Several killed agents that start at once on a slow machine need more than the default grace period.
    await client.cancel(this.turn, { grace_ms: 100_000 });
    return this.finish();
  }

  shows(line: string): Promise<boolean> {
    return until(() => this.page.shown.includes(line));
  }

  runs(tool: string): Promise<boolean> {
    return until(() => this.ran.includes(tool));
  }

  get ending(): unknown {
    const metadata = this.page.lastMessage?.metadata;
    assert.ok(metadata, "the last message has no metadata");
    return (metadata as { ended?: string }).ended;
  }

  /** Sends another message, and returns the history that the model gets with it. */
  async memory(): Promise<string[]> {
    assert.deepEqual(await this.say("And now?", { text: "Nothing." }), ["Nothing."]);
    assert.equal(this.requests.at(-1)?.at(-1), "user: And now?");
    return this.requests.at(-1)?.slice(0, -1) ?? [];
  }

  /** Returns a page of messages, which must be the same in both languages. */
  async messages(options: { last?: number; before?: number | null } = {}) {
    const page = await chatMessages<UIMessage>(client, this.session, options);
    assert.deepEqual(await (await site.post("/messages", { session: this.session, ...options })).json(), page);
    return page;
  }

  async records(): Promise<TurnRecord[]> {
    return (await client.sessionItems<TurnRecord>(this.session)).items;
  }

  async spent(): Promise<number> {
    return Number((await client.budgets.get(this.budget))?.units.tokens?.spent);
  }

  async limit(tokens: number): Promise<void> {
    await client.budgets.put(this.budget, { limits: { tokens } });
  }

  async log(): Promise<string> {
    return (await fetch(`${site.servers.split(",")[0]}/api/v1/tasks/${this.turn}/logs`)).text();
  }
}

/** Runs a case in a new conversation. A failure includes the last turn's log, because the page never shows why a reply failed. */
export async function inConversation(adapter: Adapter, run: (chat: Conversation) => Promise<void>): Promise<void> {
  const chat = new Conversation(adapter);
  try {
    await run(chat);
  } catch (cause) {
    const log = await chat.log().catch(String);
    const task = await client.get(chat.turn).catch(() => undefined);
    throw new Error(`The case failed with ${adapter.type} (${JSON.stringify(task?.error)}). The log of its last turn:\n${log}`, {
      cause,
    });
  }
}
