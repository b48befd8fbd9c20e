"""Builds the responses and stream events of the fake provider. It shares no code with the wrappers that it tests."""

import json
import re
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

Json = dict[str, Any]


@dataclass
class Reply:
    """What the model says: a text, or calls of tools as pairs of a name and arguments."""

    text: str = ""
    tool_calls: list[tuple[str, Json]] = field(default_factory=list)
    tokens: int | None = None
    """The output tokens to bill, if they are not those of the text."""
    is_cut: bool = False
    searches: list[str] = field(default_factory=list)


class Tokens(NamedTuple):
    input: int
    cached: int
    output: int


def _pieces(text: str) -> list[str]:
    return re.findall(r"\s*\S+", text)


def chat(id: str, body: Json, reply: Reply, tokens: Tokens, turn: int) -> Json:
    message: Json = {"role": "assistant", "content": reply.text or None}
    if reply.tool_calls:
        message["tool_calls"] = [
            {"id": f"call_{turn}_{n}", "type": "function", "function": {"name": name, "arguments": json.dumps(arguments)}}
            for n, (name, arguments) in enumerate(reply.tool_calls)
        ]
    reason = "length" if reply.is_cut else "tool_calls" if reply.tool_calls else "stop"
    usage = {"prompt_tokens": tokens.input, "completion_tokens": tokens.output, "total_tokens": tokens.input + tokens.output}
    return {
        "id": id,
        "object": "chat.completion",
        "created": 1_700_000_000,
        "model": body["model"],
        "choices": [{"index": 0, "message": message, "finish_reason": reason}],
        "usage": {**usage, "prompt_tokens_details": {"cached_tokens": tokens.cached}},
    }


def chat_events(response: Json, body: Json) -> Iterator[Json | str]:
    head = {"object": "chat.completion.chunk", **{name: response[name] for name in ("id", "created", "model")}}
    choice = response["choices"][0]
    deltas: list[Json] = [{"role": "assistant"}, *({"content": piece} for piece in _pieces(choice["message"]["content"] or ""))]
    for n, call in enumerate(choice["message"].get("tool_calls", ())):
        deltas.append({"tool_calls": [{**call, "index": n, "function": {"name": call["function"]["name"], "arguments": ""}}]})
        deltas += [
            {"tool_calls": [{"index": n, "function": {"arguments": one}}]} for one in _pieces(call["function"]["arguments"])
        ]
    for delta in deltas:
        yield {**head, "choices": [{"index": 0, "delta": delta, "finish_reason": None}]}
    yield {**head, "choices": [{"index": 0, "delta": {}, "finish_reason": choice["finish_reason"]}]}
    if (body.get("stream_options") or {}).get("include_usage"):
        yield {**head, "choices": [], "usage": response["usage"]}
    yield "[DONE]"


def responses(id: str, body: Json, reply: Reply, tokens: Tokens, turn: int) -> Json:
    output: list[Json] = []
    if reply.text:
        content = [{"type": "output_text", "text": reply.text, "annotations": [], "logprobs": []}]
        output.append({"type": "message", "id": f"msg_{turn}", "role": "assistant", "status": "completed", "content": content})
    for n, (name, arguments) in enumerate(reply.tool_calls):
        ids = {"id": f"fc_{turn}_{n}", "call_id": f"call_{turn}_{n}"}
        output.append({"type": "function_call", **ids, "name": name, "arguments": json.dumps(arguments), "status": "completed"})
    return {
        "id": id,
        "object": "response",
        "created_at": 1_700_000_000,
        "model": body["model"],
        "status": "completed",
        **({"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}} if reply.is_cut else {}),
        "output": output,
        "parallel_tool_calls": True,
        "tool_choice": "auto",
        "tools": [],
        "usage": {
            "input_tokens": tokens.input,
            "input_tokens_details": {"cached_tokens": tokens.cached, "cache_write_tokens": 0},
            "output_tokens": tokens.output,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": tokens.input + tokens.output,
        },
    }


def responses_events(response: Json, body: Json) -> Iterator[Json | str]:
    events: list[tuple[str, Json]] = [
        ("created", {"response": {**response, "status": "in_progress", "output": [], "usage": None}})
    ]
    for index, item in enumerate(response["output"]):
        place = {"output_index": index, "item_id": item["id"]}
        empty: Json = {"content": []} if item["type"] == "message" else {"arguments": ""}
        events.append(("output_item.added", {"output_index": index, "item": {**item, **empty, "status": "in_progress"}}))
        if item["type"] == "message":
            part, place = item["content"][0], {**place, "content_index": 0}
            events.append(("content_part.added", {**place, "part": {**part, "text": ""}}))
            events += [("output_text.delta", {**place, "delta": piece, "logprobs": []}) for piece in _pieces(part["text"])]
            events.append(("output_text.done", {**place, "text": part["text"], "logprobs": []}))
            events.append(("content_part.done", {**place, "part": part}))
        else:
            events += [("function_call_arguments.delta", {**place, "delta": piece}) for piece in _pieces(item["arguments"])]
            events.append(("function_call_arguments.done", {**place, "name": item["name"], "arguments": item["arguments"]}))
        events.append(("output_item.done", {"output_index": index, "item": item}))
    events.append((response["status"], {"response": response}))
    return ({"type": f"response.{kind}", "sequence_number": n, **fields} for n, (kind, fields) in enumerate(events))


def messages(id: str, body: Json, reply: Reply, tokens: Tokens, turn: int) -> Json:
    content: list[Json] = [{"type": "text", "text": reply.text}] if reply.text else []
    for n, (name, arguments) in enumerate(reply.tool_calls):
        content.append({"type": "tool_use", "id": f"call_{turn}_{n}", "name": name, "input": arguments})
    return {
        "id": id,
        "type": "message",
        "role": "assistant",
        "model": body["model"],
        "content": content,
        "stop_reason": "max_tokens" if reply.is_cut else "tool_use" if reply.tool_calls else "end_turn",
        "stop_sequence": None,
        "usage": {
            "input_tokens": tokens.input - tokens.cached,
            "cache_read_input_tokens": tokens.cached,
            "cache_creation_input_tokens": 0,
            "output_tokens": tokens.output,
        },
    }


def messages_events(response: Json, body: Json) -> Iterator[Json | str]:
    usage = response["usage"]
    yield {
        "type": "message_start",
        "message": {**response, "content": [], "stop_reason": None, "usage": {**usage, "output_tokens": 1}},
    }
    yield {"type": "ping"}
    for index, block in enumerate(response["content"]):
        if block["type"] == "text":
            empty, deltas = {"text": ""}, [{"type": "text_delta", "text": piece} for piece in _pieces(block["text"])]
        else:
            empty = {"input": {}}
            deltas = [{"type": "input_json_delta", "partial_json": piece} for piece in _pieces(json.dumps(block["input"]))]
        yield {"type": "content_block_start", "index": index, "content_block": {**block, **empty}}
        yield from ({"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas)
        yield {"type": "content_block_stop", "index": index}
    stop = {"stop_reason": response["stop_reason"], "stop_sequence": None}
    yield {"type": "message_delta", "delta": stop, "usage": {"output_tokens": usage["output_tokens"]}}
    yield {"type": "message_stop"}


def embeddings(id: str, body: Json, reply: Reply, tokens: Tokens, turn: int) -> Json:
    data = [{"object": "embedding", "index": 0, "embedding": [0.5, 0.25]}]
    usage = {"prompt_tokens": tokens.input, "total_tokens": tokens.input}
    return {"object": "list", "model": body["model"], "data": data, "usage": usage}


def gemini(_id, body, reply, tokens, _turn):
    usage = {"promptTokenCount": tokens.input, "candidatesTokenCount": tokens.output}
    candidate = {
        "content": {"role": "model", "parts": [{"text": reply.text}]},
        "finishReason": "MAX_TOKENS" if reply.is_cut else "STOP",
    }
    candidate |= {"groundingMetadata": {"webSearchQueries": reply.searches}} if reply.searches else {}
    return {"candidates": [candidate], "usageMetadata": usage, "modelVersion": body["model"]}


def gemini_events(response, _body):
    part = response["candidates"][0]["content"]["parts"][0]
    *words, part["text"] = part["text"].split(" ")
    yield from ({"candidates": [{"content": {"role": "model", "parts": [{"text": f"{word} "}]}}]} for word in words)
    yield response


def interactions(id, body, reply, tokens, _turn):
    usage = {"total_input_tokens": tokens.input, "total_output_tokens": tokens.output - 1, "total_thought_tokens": 1}
    usage |= {"grounding_tool_count": [{"type": "google_search", "count": len(reply.searches)}]}
    steps = [{"type": "model_output", "content": [{"type": "text", "text": reply.text}]}]
    return {
        "id": id,
        "model": body["model"],
        "status": "incomplete" if reply.is_cut else "completed",
        "steps": steps,
        "usage": usage,
    }


def interactions_events(response, _body):
    yield {"event_type": "interaction.created", "interaction": {"id": response["id"], "status": "in_progress"}}
    yield {"event_type": "step.start", "index": 0, "step": {"type": "model_output"}}
    for piece in _pieces(response.pop("steps")[0]["content"][0]["text"]):
        yield {"event_type": "step.delta", "index": 0, "delta": {"type": "text", "text": piece}}
    yield {"event_type": "step.stop", "index": 0}
    yield {"event_type": "interaction.completed", "interaction": response}
    yield "[DONE]"


def converse(_id, _body, reply, tokens, _turn):
    return {
        "output": {"message": {"role": "assistant", "content": [{"text": reply.text}]}},
        "stopReason": "max_tokens" if reply.is_cut else "end_turn",
        "usage": {"inputTokens": tokens.input, "outputTokens": tokens.output, "totalTokens": tokens.input + tokens.output},
        "metrics": {"latencyMs": 1},
    }


def converse_events(response, _body):
    yield _frame("messageStart", {"role": "assistant"})
    for piece in _pieces(response["output"]["message"]["content"][0]["text"]):
        yield _frame("contentBlockDelta", {"contentBlockIndex": 0, "delta": {"text": piece}})
    yield _frame("contentBlockStop", {"contentBlockIndex": 0})
    yield _frame("messageStop", {"stopReason": response["stopReason"]})
    yield _frame("metadata", {"usage": response["usage"], "metrics": response["metrics"]})


def _frame(kind, event):
    fields = {":event-type": kind, ":content-type": "application/json", ":message-type": "event"}
    headers = b"".join(
        bytes([len(name)]) + name.encode() + struct.pack(">BH", 7, len(value)) + value.encode() for name, value in fields.items()
    )
    payload = json.dumps(event).encode()
    lengths = struct.pack(">II", 16 + len(headers) + len(payload), len(headers))
    frame = lengths + struct.pack(">I", zlib.crc32(lengths)) + headers + payload
    return frame + struct.pack(">I", zlib.crc32(frame))


RESPONSES = {one.__name__: one for one in (gemini, chat, responses, messages, embeddings, interactions, converse)}
EVENTS = {
    one.__name__.removesuffix("_events"): one
    for one in (gemini_events, chat_events, responses_events, messages_events, interactions_events, converse_events)
}
