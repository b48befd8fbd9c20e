"""Stands in for a model, so that the example needs no API key. It speaks OpenAI's API on loopback, and makes two mistakes."""

import contextlib
import json
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]

CHEAP_MODEL = "scripted-small"
EXPERT_MODEL = "scripted-large"


def port_task(file: str, reads: list[str], dependencies: list[str]) -> Json:
    claims = {"reads": reads, "writes": [file]}
    return {"name": file, "task_type": "port", "data": {"file": file}, "dependencies": dependencies, **claims}


def write_plan(problems: list[str]) -> str:
    """Returns a plan, which has a cycle unless a problem has been reported."""
    tasks = [
        port_task("prices.py", reads=[], dependencies=[] if problems else ["invoice.py"]),
        port_task("stock.py", reads=[], dependencies=[]),
        port_task("labels.py", reads=["prices.py"], dependencies=[]),
        port_task("invoice.py", reads=["prices.py", "stock.py"], dependencies=["prices.py", "stock.py"]),
    ]
    return json.dumps({"tasks": tasks})


def write_draft(model: str, source: str) -> str:
    """Returns the ported source. The cheap model overlooks that `/` no longer rounds integers down."""
    source = re.sub(r"\.iter(items|keys|values)\(", r".\1(", source)
    source = re.sub(r"(\w+)\.has_key\((\w+)\)", r"\2 in \1", source)
    if model == EXPERT_MODEL:
        source = source.replace(" / ", " // ")
    return f"```python\n{source}```"


def reply_to(body: Json) -> str:
    request = json.loads(body["messages"][-1]["content"])
    return write_plan(request["problems"]) if "goal" in request else write_draft(body["model"], request["source"])


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["Content-Length"]))
        body = json.loads(request)
        reply = reply_to(body)
        choice = {"index": 0, "message": {"role": "assistant", "content": reply}, "finish_reason": "stop"}
        usage = {"prompt_tokens": len(request) // 4, "completion_tokens": len(reply) // 4}
        response = {"object": "chat.completion", "model": body["model"], "choices": [choice], "usage": usage}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def scripted_model() -> Iterator[dict[str, str]]:
    """Serves the model, and yields the environment that points the agents at it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {
                "OPENAI_BASE_URL": f"http://127.0.0.1:{server.server_port}/v1",
                "OPENAI_API_KEY": "none",
                "FLEET_MODEL": EXPERT_MODEL,
                "FLEET_CHEAP_MODEL": CHEAP_MODEL,
            }
        finally:
            server.shutdown()
