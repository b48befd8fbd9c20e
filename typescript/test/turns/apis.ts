// Reads the requests and writes the stream events of OpenAI's two APIs and of Anthropic's.

/** A message, an item or a part, in any of the APIs. */
export interface Entry {
  id?: string;
  type?: string;
  role?: string;
  name?: string;
  text?: string;
  content?: null | string | Entry[];
  output?: string;
  image_url?: string | { url: string };
  source?: { media_type: string; data: string };
  tool_calls?: { id: string; function: { name: string }; extra_content?: { google?: { thought_signature?: string } } }[];
  tool_call_id?: string;
  tool_use_id?: string;
  call_id?: string;
  signature?: string;
  reasoning_content?: string;
}

export interface Body {
  system?: string | Entry[];
  instructions?: string;
  messages?: Entry[];
  input?: Entry[];
  tools?: unknown;
  thinking?: unknown;
}

function linesOf(entry: Entry | string | Entry[] | null | undefined, role = "system"): string[] {
  if (!entry) return [];
  if (typeof entry === "string") return [`${role}: ${entry}`];
  if (Array.isArray(entry)) return entry.flatMap((part) => linesOf(part, role));
  const { type, content, source, image_url, tool_calls = [] } = entry;
  if (type === "function_call" || type === "tool_use") return [`call: ${entry.name}`];
  if (type === "function_call_output" || type === "tool_result") return linesOf(entry.output ?? content, "tool");
  if (source) return linesOf(`data:${source.media_type};base64,${source.data}`, role);
  if (image_url) return linesOf(typeof image_url === "string" ? image_url : image_url.url, role);
  return [...linesOf(content ?? entry.text, entry.role ?? role), ...tool_calls.map((call) => `call: ${call.function.name}`)];
}

export function linesOfRequest(body: Body): string[] {
  return [...linesOf(body.system ?? body.instructions), ...linesOf(body.messages ?? body.input)];
}

interface Output {
  id: string;
  reasoning: string[];
  text: string[];
  calls: { id: string; name: string; arguments: string }[];
  usage: { input_tokens: number; output_tokens: number; total_tokens: number };
  /** An abnormal stop reason, by its name in chat completions. */
  finishReason?: string;
  /** Whether the events end after the text. */
  isCut: boolean;
  /** The signature of the reasoning, for the providers that have one. */
  signature?: string;
}

const model = "gpt-4o";
const CLAUDE_REASONS: Record<string, string> = { content_filter: "refusal", length: "model_context_window_exceeded" };
const ID_PREFIXES: Record<string, string> = { reasoning: "rs", message: "msg", function_call: "fc" };

function* chat({ id, reasoning, text, calls, usage, finishReason, isCut, signature }: Output) {
  const chunk = (delta: object, finish_reason: string | null = null) => {
    const choices = [{ index: 0, delta: { role: "assistant", ...delta }, finish_reason }];
    return { id, object: "chat.completion.chunk", created: 1, model, choices };
  };
  for (const word of reasoning) yield chunk({ reasoning_content: word });
  for (const word of text) yield chunk({ content: word });
  if (isCut) return;
  for (const [index, { id, ...call }] of calls.entries()) {
    const signed = signature !== undefined && index === 0 && { extra_content: { google: { thought_signature: signature } } };
    yield chunk({ tool_calls: [{ index, id, type: "function", function: call, ...signed }] });
  }
  const reason = calls.length > 0 ? "tool_calls" : "stop";
  const counts = { prompt_tokens: usage.input_tokens, completion_tokens: usage.output_tokens, total_tokens: usage.total_tokens };
  yield { ...chunk({}, finishReason ?? reason), usage: counts };
}

function* responses({ id, reasoning, text, calls, usage, finishReason, isCut }: Output) {
  const output: object[] = [];
  const response = { id: `resp_${id}`, object: "response", created_at: 1, model, output, status: "in_progress" };
  function* item(start: { type: string; [field: string]: unknown }, kind: string, deltas: string[], end: object) {
    if (deltas.length === 0) return;
    const item_id = `${ID_PREFIXES[start.type]}_${id}_${output.length}`;
    const place = { item_id, output_index: output.length, content_index: 0, summary_index: 0 };
    yield { type: "response.output_item.added", ...place, item: { id: place.item_id, ...start } };
    for (const delta of deltas) yield { type: `response.${kind}.delta`, ...place, delta };
    output.push({ id: place.item_id, ...start, ...end });
    if (!isCut && kind === "output_text") yield { type: "response.output_text.done", ...place, text: deltas.join("") };
    if (!isCut) yield { type: "response.output_item.done", ...place, item: output.at(-1) };
  }
  yield { type: "response.created", response };
  const summary = [{ type: "summary_text", text: reasoning.join("") }];
  yield* item({ type: "reasoning", summary: [] }, "reasoning_summary_text", reasoning, { summary });
  const content = [{ type: "output_text", text: text.join(""), annotations: [] }];
  yield* item({ type: "message", role: "assistant", content: [] }, "output_text", text, { content, status: "completed" });
  if (isCut) return;
  for (const { id: call_id, ...call } of calls) {
    yield* item({ type: "function_call", call_id, ...call, arguments: "" }, "function_call_arguments", [call.arguments], {
      ...call,
      status: "completed",
    });
  }
  const reason = finishReason === "length" ? "max_output_tokens" : finishReason;
  const ending = reason ? { status: "incomplete", incomplete_details: { reason } } : { status: "completed" };
  yield { type: `response.${ending.status}`, response: { ...response, ...ending, usage } };
}

function* messages({ id, reasoning, text, calls, usage, finishReason, isCut, signature = "signed" }: Output) {
  let index = 0;
  function* block(content_block: object, type: string, field: string, pieces: string[]) {
    if (pieces.length === 0) return;
    yield { type: "content_block_start", index, content_block };
    for (const piece of pieces) yield { type: "content_block_delta", index, delta: { type, [field]: piece } };
    if (field === "thinking") yield { type: "content_block_delta", index, delta: { type: "signature_delta", signature } };
    if (!isCut) yield { type: "content_block_stop", index };
    index++;
  }
  yield { type: "message_start", message: { id, type: "message", role: "assistant", model, content: [], usage } };
  yield* block({ type: "thinking", thinking: "", signature: "" }, "thinking_delta", "thinking", reasoning);
  yield* block({ type: "text", text: "" }, "text_delta", "text", text);
  if (isCut) return;
  for (const call of calls) {
    yield* block({ type: "tool_use", id: call.id, name: call.name, input: {} }, "input_json_delta", "partial_json", [
      call.arguments,
    ]);
  }
  const reason = calls.length > 0 ? "tool_use" : "end_turn";
  const stop_reason = finishReason === undefined ? reason : (CLAUDE_REASONS[finishReason] ?? finishReason);
  yield { type: "message_delta", delta: { stop_reason }, usage };
  yield { type: "message_stop" };
}

const ERROR_CODES: Record<number, [openai: string, anthropic: string]> = {
  400: ["context_length_exceeded", "invalid_request_error"],
  429: ["rate_limit_exceeded", "rate_limit_error"],
};

/** Returns the events of a stream that has the status 200, but fails before its first output. */
export function failedEvents(path: string, status: number, message: string): [opening: object, ...errors: object[]] {
  const [code, type] = ERROR_CODES[status] ?? ["server_error", "api_error"];
  if (path === "/v1/messages") {
    const usage = { input_tokens: 100, output_tokens: 1 };
    const opening = {
      type: "message_start",
      message: { id: "0", type: "message", role: "assistant", model, content: [], usage },
    };
    return [opening, { type: "error", error: { type, message } }];
  }
  if (path === "/responses") {
    const response = { id: "resp_0", object: "response", created_at: 1, model, output: [], status: "in_progress" };
    const failed = { ...response, status: "failed", error: { code, message } };
    return [
      { type: "response.created", response },
      { type: "response.failed", sequence_number: 1, response: failed },
    ];
  }
  const choices = [{ index: 0, delta: { role: "assistant", content: "" }, finish_reason: null }];
  return [{ id: "0", object: "chat.completion.chunk", created: 1, model, choices }, { error: { code, message } }];
}

export const EVENTS: Record<string, (output: Output) => Iterable<object>> = {
  "/chat/completions": chat,
  "/responses": responses,
  "/v1/messages": messages,
};
