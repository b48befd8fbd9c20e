"""Stands in for a model, so that the example needs no API key. It speaks OpenAI's API on loopback, and follows a few rules."""

import contextlib
import json
import re
import threading
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]

WORD_S = 0.06
POLICY = (
    "You can return any item within 30 days of its delivery, and you do not have to give a reason. Put it back into its box, "
    "attach the prepaid label, and hand it in at any post office.\n\n"
    "We check each return on the day it arrives. The money then goes back to the card that you paid with, which usually takes "
    "three to five working days.\n\n"
    "If an item was damaged on its way, you need not send it back. Tell me the order's number, and I will refund it right here."
)


@dataclass
class Reply:
    text: str
    tool: str | None = None
    order: int | None = None


def parts_of(message: Json) -> list[Json]:
    content = message.get("content") or ""
    return [{"type": "text", "text": content}] if isinstance(content, str) else content


def text_of(message: Json) -> str:
    return " ".join(part["text"] for part in parts_of(message) if part["type"] == "text")


def reply_to(messages: list[Json]) -> Reply:
    prompt = next(message for message in reversed(messages) if message["role"] == "user")
    asked = text_of(prompt).lower()
    if number := re.search(r"\d{1,9}", asked):
        return reply_about_order(messages, int(number[0]), wants_refund="refund" in asked)
    if any(part["type"] != "text" for part in parts_of(prompt)):
        return Reply("Thank you for the file. Which order is it about?")
    if "return" in asked:
        return Reply(POLICY)
    return Reply("I am a scripted stand-in for a model. Ask me about returns, or to track or refund an order by its number.")


def reply_about_order(messages: list[Json], order: int, wants_refund: bool) -> Reply:
    if messages[-1]["role"] == "user":
        return Reply(f"Let me find out what has happened to order {order}.", "track", order)
    last_tool = messages[-2]["tool_calls"][0]["function"]["name"]
    if last_tool == "refund":
        return Reply("Is there anything else that I can do for you?")
    if wants_refund:
        return Reply("I am sorry about that. I can refund the full price, if you agree.", "refund", order)
    return Reply(f"I am sorry, your parcel was damaged on its way. You can ask me to refund order {order}.")


def words_of(text: str) -> Iterator[str]:
    for word in re.findall(r"\s*\S+", text):
        yield word
        time.sleep(WORD_S)


def chunk_of(delta: Json, finish_reason: str | None = None) -> Json:
    return {"choices": [{"index": 0, "delta": delta, "finish_reason": finish_reason}]}


def stream_reply(messages: list[Json]) -> Iterator[Json]:
    reply = reply_to(messages)
    yield chunk_of({"role": "assistant"})
    for word in words_of(reply.text):
        yield chunk_of({"content": word})
    if reply.tool:
        function = {"name": reply.tool, "arguments": json.dumps({"order": reply.order})}
        yield chunk_of({"tool_calls": [{"index": 0, "id": f"call_{uuid.uuid4().hex}", "type": "function", "function": function}]})
    input_tokens = sum(len(text_of(message)) for message in messages) // 4
    output_tokens = len(reply.text) // 4
    usage = {"prompt_tokens": input_tokens, "completion_tokens": output_tokens, "total_tokens": input_tokens + output_tokens}
    yield chunk_of({}, "tool_calls" if reply.tool else "stop") | {"usage": usage}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        common = {
            "id": uuid.uuid4().hex,
            "object": "chat.completion.chunk",
            "created": int(time.time()),
            "model": request["model"],
        }
        with contextlib.suppress(ConnectionError):  # The reply was stopped, or the agent was killed.
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.end_headers()
            for chunk in stream_reply(request["messages"]):
                self.wfile.write(f"data: {json.dumps(common | chunk)}\n\n".encode())
            self.wfile.write(b"data: [DONE]\n\n")

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def scripted_model() -> Iterator[dict[str, str]]:
    """Serves the model, and yields the environment that points an `openai` client at it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {"OPENAI_BASE_URL": f"http://127.0.0.1:{server.server_port}/v1", "OPENAI_API_KEY": "none"}
        finally:
            server.shutdown()
