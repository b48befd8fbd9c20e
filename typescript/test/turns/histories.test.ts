// Runs generated conversations of 50 turns against providers that refuse a history as the real ones do (strict.ts).
// It is started like rules.test.ts. SEEDS=FIRST-LAST selects the conversations of each adapter.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { randomFrom } from "../../conformance/generate.ts";
import { submitChat } from "../../src/chat/index.ts";
import type { TurnRecord } from "../../src/turns/records.ts";
import { until } from "../support.ts";
import { ADAPTERS, type Conversation, client, inConversation } from "./conversation.ts";
import type { Reply } from "./provider.ts";
import { type ProviderName, Strict } from "./strict.ts";

const TURNS = 50;
const [FIRST_SEED = 0, LAST_SEED = 1] = process.env.SEEDS?.split("-").map(Number) ?? [];
/** The providers to which each column's client sends a valid request within one turn. */
const PROVIDERS: Record<string, ProviderName[]> = {
  "ai-sdk": ["anthropic", "openai", "deepseek", "mistral", "gemini"],
  "pydantic-ai": ["anthropic", "deepseek", "openai", "mistral"],
  "openai-agents": ["deepseek", "openai", "gemini", "mistral"],
  langchain: ["openai", "mistral"],
  "chat-loop": ["deepseek", "mistral", "gemini"],
  "responses-loop": ["openai"],
  "anthropic-loop": ["anthropic"],
};

const THOUGHT = { reasoning: "Let me see." };
const ANSWER: Reply = { ...THOUGHT, text: "Here you are." };
const LOOK: Reply = { ...THOUGHT, text: "Looking.", calls: ["lookup", "lookup"] };
const REFUND: Reply = { ...THOUGHT, calls: ["refund"] };

/** A conversation without a page, which would take most of the time. */
class Customer {
  readonly chat: Conversation;
  readonly provider: Strict;
  readonly data = { promptVersion: 0, hasFewerTools: false };
  /** The ids of the prompts that the session must have. */
  prompts: string[] = [];
  #count = 0;

  constructor(chat: Conversation, provider: Strict) {
    this.chat = chat;
    this.provider = provider;
    chat.strict = provider;
  }

  async send(replies: Reply[], editedAt = this.prompts.length): Promise<void> {
    const { chat } = this;
    const messageId = this.prompts[editedAt];
    const message = {
      id: messageId ?? `m${this.#count++}`,
      role: "user",
      parts: [{ type: "text", text: "What about my order?" }],
    };
    this.prompts = [...this.prompts.slice(0, editedAt), message.id];
    chat.replies.splice(0, Infinity, ...replies);
    chat.ran.length = 0;
    const data = { ...this.data, provider: this.provider.name };
    chat.turn = await submitChat(client, chat.type, { message, messageId }, { session: chat.session, data });
  }

  async question(): Promise<number> {
    const { questions } = await client.wait(this.chat.turn, { until: "input_required" });
    assert.ok(questions?.[0], "the turn has ended before its approval");
    return questions[0].id;
  }

  /** Waits for the reply. A refusal would show as another ending, and a repeated tool as another name. */
  async expect(ended: string | undefined, ran: string[] = []): Promise<void> {
    const { chat } = this;
    await client.wait(chat.turn);
    const [record] = (await client.sessionItems<TurnRecord>(chat.session, { last: 1 })).items;
    assert.deepEqual([record?.turn, record?.messages[1]?.metadata?.ended, chat.ran], [chat.turn, ended, ran]);
  }

  async stop(ran: string[] = []): Promise<void> {
    await client.cancel(this.chat.turn);
    await this.expect("stopped", ran);
  }
}

type Action = (customer: Customer, random: () => number) => Promise<void>;

/** Whatever the customer does, the provider must accept the first history that it is sent. */
const EVERYDAY: Record<string, Action> = {
  async answer(customer) {
    await customer.send([ANSWER]);
    await customer.expect(undefined);
  },
  async tools(customer) {
    await customer.send([LOOK, { ...LOOK, text: "", calls: ["lookup"] }, ANSWER]);
    await customer.expect(undefined, ["lookup", "lookup", "lookup"]);
  },
  async approval(customer, random) {
    const isApproved = random() < 0.5;
    await customer.send([REFUND, ANSWER]);
    await client.answer(customer.chat.turn, await customer.question(), isApproved);
    await customer.expect(undefined, isApproved ? ["refund"] : []);
  },
  async "stop at an approval"(customer) {
    await customer.send([LOOK, REFUND]);
    await customer.question();
    await customer.stop(["lookup", "lookup"]);
  },
  async "stop in a stream"(customer) {
    await customer.send([LOOK, { ...ANSWER, end: "hang" }]);
    await until(() => customer.chat.replies.length === 0);
    await customer.stop(["lookup", "lookup"]);
  },
  async "failure of the first request"(customer) {
    await customer.send([{ status: 500 }]);
    await customer.expect("failed");
  },
  async "failure after a tool"(customer) {
    await customer.send([LOOK, { status: 500 }]);
    await customer.expect("failed", ["lookup", "lookup"]);
  },
  async "only reasoning"(customer) {
    await customer.send([THOUGHT, ANSWER]); // Some frameworks ask again.
    await customer.expect(undefined);
  },
  async edit(customer) {
    await customer.send([ANSWER], Math.max(0, customer.prompts.length - 1));
    await customer.expect(undefined);
  },
};

/** After these, the provider may refuse a history, but the message must still get its reply. */
const DISTURBING: Record<string, Action> = {
  async "another system prompt"(customer, random) {
    customer.data.promptVersion++;
    await EVERYDAY.tools?.(customer, random);
  },
  async "other tools"(customer, random) {
    customer.data.hasFewerTools = !customer.data.hasFewerTools;
    await EVERYDAY.answer?.(customer, random);
  },
  async "a change during an approval"(customer) {
    await customer.send([LOOK, REFUND, ANSWER]);
    const question = await customer.question();
    customer.provider.invalidate();
    await client.answer(customer.chat.turn, question, true);
    await customer.expect(undefined, ["lookup", "lookup", "refund"]);
  },
  async "long results"(customer, random) {
    customer.chat.outputs.set("lookup", "word ".repeat(200));
    await EVERYDAY.tools?.(customer, random);
    customer.chat.outputs.clear();
  },
};

async function converse(chat: Conversation, provider: Strict, seed: number, isDisturbed: boolean): Promise<void> {
  const random = randomFrom(seed + 1);
  // When Pydantic AI asks again, it changes the system prompt and sends the lone reasoning, which Anthropic and OpenAI refuse.
  const skipped = !isDisturbed && chat.type === "pydantic-ai" ? "only reasoning" : "";
  const actions = Object.entries(isDisturbed ? { ...EVERYDAY, ...DISTURBING } : EVERYDAY).filter(([name]) => name !== skipped);
  const customer = new Customer(chat, provider);
  if (isDisturbed) provider.contextMax = 6_000;
  for (let turn = 1; turn <= TURNS; turn++) {
    const [name, act] = actions[Math.floor(random() * actions.length)] ?? [];
    await act?.(customer, random).catch((cause: unknown) => {
      throw new Error(`turn ${turn}, ${name}. The latest refusals: ${chat.refusals.slice(-4).join(" | ")}`, { cause });
    });
  }
  if (!isDisturbed) assert.deepEqual(chat.refusals, []);
  const stored = (await client.sessionItems<TurnRecord>(chat.session)).items;
  assert.deepEqual(
    stored.map(({ messages }) => messages[0]?.id),
    customer.prompts,
  );
}

describe("generated conversations", { concurrency: 3 }, () => {
  for (const adapter of ADAPTERS) {
    const providers = PROVIDERS[adapter.type] ?? [];
    for (let seed = FIRST_SEED; seed <= LAST_SEED; seed++) {
      const name = providers[seed % providers.length] ?? "openai";
      // Each provider gets both kinds of conversation in turn.
      const isDisturbed = (Math.floor(seed / providers.length) + (seed % providers.length)) % 2 === 1;
      test(`${adapter.type}, ${name}, ${isDisturbed ? "disturbed" : "everyday"}, seed ${seed}`, { timeout: 240_000 }, () =>
        inConversation(adapter, (chat) => converse(chat, new Strict(name), seed, isDisturbed)),
      );
    }
  }
});
