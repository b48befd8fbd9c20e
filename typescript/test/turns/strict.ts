// The rules by which five providers refuse a history. Each rule names its source, and the messages imitate the providers' own.

import { hash } from "node:crypto";
import { type Body, type Entry, linesOfRequest } from "./apis.ts";

export type ProviderName = "anthropic" | "openai" | "gemini" | "deepseek" | "mistral";

export interface Objection {
  status: number;
  message: string;
  isInStream?: boolean;
}

const TOO_LONG: Record<ProviderName, string> = {
  anthropic: "prompt is too long: 210000 tokens > 200000 maximum",
  openai: "Your input exceeds the context window of this model. Please adjust your input and try again.",
  gemini: "The input token count (1200000) exceeds the maximum number of tokens allowed (1048576).",
  deepseek: "This model's maximum context length is 131072 tokens. Please reduce the length of the messages or completion.",
  mistral: "Prompt contains 140000 tokens and 0 draft tokens, too large for model with 131072 maximum context length",
};

/** A provider's rules, and what it knows about one conversation. */
export class Strict {
  readonly name: ProviderName;
  /** The number of characters that fit into the model's context. */
  contextMax = Infinity;
  /** The output items of the Responses API, by id. */
  readonly #items = new Map<string, { item: Entry; previous?: Entry; next?: Entry; isExpired?: boolean }>();
  #generation = 0;

  constructor(name: ProviderName) {
    this.name = name;
  }

  /** Makes all earlier signatures and stored items invalid, as a deploy, another key or the passing of a month does. */
  invalidate(): void {
    this.#generation++;
    for (const stored of this.#items.values()) stored.isExpired = true;
  }

  store(output: Entry[]): void {
    for (const [at, item] of output.entries())
      this.#items.set(String(item.id), { item, previous: output[at - 1], next: output[at + 1] });
  }

  /** Returns the signature of a response to this request. */
  signature(body: Body, messages = body.messages ?? []): string {
    const bound =
      this.name === "anthropic"
        ? [linesOfRequest({ system: body.system, messages: messages.map(withoutThinking) }), body.tools]
        : [];
    return hash("sha256", JSON.stringify([this.#generation, bound]), "base64");
  }

  objection(body: Body): Objection | undefined {
    const message = this.#brokenRule(body);
    if (message !== undefined) return { status: /not found/.test(message) ? 404 : 400, message };
    const resolved = { ...body, input: body.input?.map((entry) => this.#resolved(entry)) };
    if (linesOfRequest(resolved).join("").length <= this.contextMax) return undefined;
    // https://github.com/openai/openai-python/issues/2699: the Responses API reports this error after the status 200.
    return { status: 400, message: TOO_LONG[this.name], isInStream: this.name === "openai" };
  }

  #brokenRule(body: Body): string | undefined {
    const { messages = [], input = [] } = body;
    switch (this.name) {
      case "anthropic":
        return anthropicOrder(messages) ?? this.#staleThinking(body);
      case "openai":
        return this.#brokenItems(input) ?? unpairedItems(input.map((entry) => this.#resolved(entry)));
      case "gemini":
        return unpairedMessages(messages) ?? this.#thoughtSignatures(body);
      case "deepseek":
        return unpairedMessages(messages) ?? missingReasoning(messages);
      case "mistral":
        return unpairedMessages(messages) ?? mistralForm(messages);
    }
  }

  /**
   * https://platform.claude.com/docs/en/build-with-claude/preserved-thinking: a block is bound to the system prompt, the tools and
   * the messages before it, unless the request asks for `drop_block`.
   */
  #staleThinking(body: Body): string | undefined {
    const { messages = [] } = body;
    const isStale = (message: Entry, at: number): boolean =>
      blocksOf(message).some(
        ({ type, signature }) => type === "thinking" && signature !== this.signature(body, messages.slice(0, at)),
      );
    const at = JSON.stringify(body.thinking)?.includes("drop_block") ? -1 : messages.findIndex(isStale);
    if (at < 0) return undefined;
    return `messages.${at}.content.0: Invalid \`signature\` in \`thinking\` block. The block is bound to a different conversation.`;
  }

  /**
   * https://cookbook.openai.com/examples/responses_api/reasoning_items: reasoning is passed back together with the output that
   * followed it. A reference works only while the provider stores the item.
   */
  #brokenItems(input: Entry[]): string | undefined {
    for (const [at, entry] of input.entries()) {
      const stored = this.#items.get(entry.id ?? "");
      if (stored === undefined) continue;
      const isReasoning = stored.item.type === "reasoning";
      if (stored.isExpired && (isReasoning || entry.type === "item_reference")) return `Item with id '${entry.id}' not found.`;
      // The AI SDK sends a call with only its `call_id`.
      const { id, call_id = "" } = input[at + 1] ?? {};
      const isFollowed = stored.next !== undefined && (id === stored.next.id || call_id === stored.next.call_id);
      if (isReasoning && !isFollowed) {
        return `Item '${entry.id}' of type 'reasoning' was provided without its required following item.`;
      }
      if (stored.previous?.type === "reasoning" && input[at - 1]?.id !== stored.previous.id) {
        return `Item '${entry.id}' of type '${stored.item.type}' was provided without its required 'reasoning' item.`;
      }
    }
    return undefined;
  }

  #resolved(entry: Entry): Entry {
    return entry.type === "item_reference" ? (this.#items.get(String(entry.id))?.item ?? entry) : entry;
  }

  /**
   * https://docs.cloud.google.com/vertex-ai/generative-ai/docs/thought-signatures: after the newest prompt, the first call of each
   * response needs its signature. A signature that is sent must be valid.
   */
  #thoughtSignatures(body: Body): string | undefined {
    const { messages = [] } = body;
    const start = messages.findLastIndex(({ role }) => role === "user");
    for (const [at, { tool_calls: [call] = [] }] of messages.entries()) {
      const signature = call?.extra_content?.google?.thought_signature;
      if (call && at > start && signature === undefined)
        return "Function call is missing a thought_signature in functionCall parts.";
      if (![undefined, "skip_thought_signature_validator", this.signature(body)].includes(signature))
        return "Corrupted thought signature.";
    }
    return undefined;
  }
}

function blocksOf(message: Entry | undefined): Entry[] {
  return typeof message?.content === "string" ? [{ type: "text", text: message.content }] : (message?.content ?? []);
}

function withoutThinking(message: Entry): Entry {
  return { ...message, content: blocksOf(message).filter(({ type }) => type !== "thinking") };
}

/**
 * https://platform.claude.com/docs/en/agents-and-tools/tool-use/implement-tool-use: the results of a message's calls come directly
 * after it. The API reference of Messages also requires content that is not empty, and unique ids.
 */
function anthropicOrder(messages: Entry[]): string | undefined {
  const idsOf = (message: Entry | undefined, type: string): string[] =>
    blocksOf(message).flatMap((block) => (block.type === type ? [String(block.id ?? block.tool_use_id)] : []));
  const all = messages.flatMap((message) => idsOf(message, "tool_use"));
  if (new Set(all).size < all.length) return "messages.1.content.0: `tool_use` ids must be unique";
  if (messages.at(-1)?.role !== "user") return "The conversation must end with a user message.";
  for (const [at, message] of messages.entries()) {
    const blocks = blocksOf(message);
    if (blocks.length === 0 || blocks.some(({ text }) => text?.trim() === "")) return `messages.${at}: content must be non-empty`;
    if (String(idsOf(messages[at - 1], "tool_use").sort()) !== String(idsOf(message, "tool_result").sort())) {
      return `messages.${at}: \`tool_use\` ids were found without \`tool_result\` blocks immediately after`;
    }
  }
  return undefined;
}

/** https://platform.openai.com/docs/guides/function-calling: each call has one output, and each output has its call. */
function unpairedItems(input: Entry[]): string | undefined {
  const idsOf = (type: string): string => String(input.flatMap((item) => (item.type === type ? [item.call_id] : [])).sort());
  return idsOf("function_call") === idsOf("function_call_output") ? undefined : "No tool output found for function call.";
}

/** The same guide has this rule for chat completions, which the other three providers share. */
function unpairedMessages(messages: Entry[]): string | undefined {
  let open = new Set<unknown>();
  for (const { role, tool_call_id, tool_calls = [] } of messages) {
    if (role === "tool" && !open.delete(tool_call_id))
      return "Messages with role 'tool' must respond to a message with 'tool_calls'.";
    if (role !== "tool" && open.size > 0) return "An assistant message with 'tool_calls' must be followed by tool messages.";
    if (role === "assistant") open = new Set(tool_calls.map(({ id }) => id));
  }
  return undefined;
}

/** https://api-docs.deepseek.com/guides/thinking_mode: a message with calls is always passed back with its reasoning. */
function missingReasoning(messages: Entry[]): string | undefined {
  const isMissing = messages.some((message) => message.tool_calls?.length && message.reasoning_content === undefined);
  return isMissing ? "The `reasoning_content` in the thinking mode must be passed back to the API." : undefined;
}

/** The validator of https://github.com/mistralai/mistral-common: the order of roles, the form of ids, and no empty response. */
function mistralForm(messages: Entry[]): string | undefined {
  for (const [at, { role, content, tool_calls = [] }] of messages.entries()) {
    if (role === "user" && messages[at - 1]?.role === "tool") return "Unexpected role 'user' after role 'tool'";
    if (role === "assistant" && !content?.length && tool_calls.length === 0) {
      return "Assistant message must have either content or tool_calls, but not none.";
    }
    const invalid = tool_calls.find(({ id }) => !/^[a-zA-Z0-9]{9}$/.test(id));
    if (invalid) return `Tool call id was ${invalid.id} but must be a-z, A-Z, 0-9, with a length of 9.`;
  }
  return undefined;
}
