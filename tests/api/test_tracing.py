"""Tests that the submit, assignment, execution and completion of a task form a single trace."""

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from taskquorum_server.http.tracing import Tracing

pytest.importorskip("opentelemetry.sdk", reason="tracing needs the `otel` extra")

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from taskquorum.agent.context import Context
from taskquorum.agent.runner.tracing import delivering, running
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.lease import Lease
from taskquorum_server.http.tracing import provider

from .fake import Api

CALLER = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
TASK = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


@pytest.fixture
def spans(api: Api, monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    """Collects the spans that the node and the agent export."""
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    api.component(Tracing).start(provider)
    return exporter


def stored(labels: dict[str, str]) -> bytes:
    times = [("submitted", 0, 0), ("assigned", 1, 1), ("started", 2, 1)]
    events = [{"type": kind, "at": f"2026-01-01T00:00:0{at}.5Z", "epoch": epoch} for kind, at, epoch in times]
    return json.dumps({"id": TASK, "task_type": "t", "labels": labels, "events": events, "task_data": {"large": [1]}}).encode()


async def test_a_task_is_one_trace(api: Api, spans: InMemorySpanExporter) -> None:
    submitted = await api.call(
        "POST", "/tasks/distributed", {"id": TASK, "task_type": "t", "labels": {"a": "b"}}, traceparent=CALLER
    )
    assert submitted.status == 202
    labels = api.native.proposed[-1][1]["tasks"][0]["labels"]
    assert labels["a"] == "b" and labels["traceparent"].startswith(CALLER[:36])

    api.native.shown[uuid_bytes(TASK)] = stored(labels)
    api.native.agent_epochs["a"] = 3
    api.native.work = (json.dumps([{"task_id": TASK, "epoch": 1, "task_type": "t", "task_data": {"x": 1}}]).encode(), b"[]")
    # Two polls return the same assignment, which must produce only one span.
    for _ in range(2):
        (handed,) = (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3})).json["assignments"]
    assert (handed["traceparent"], handed["task_data"]) == (labels["traceparent"], {"x": 1})

    context = Context(handed, {}, Lease(), lambda: None)
    with running(context):
        inside = context.trace
    delivered = delivering(context)
    assert delivered is not None
    delivered()

    submit, assign, run, complete = spans.get_finished_spans()
    assert [span.name for span in (submit, assign, run, complete)] == ["submit", "assign", "run", "complete"]
    assert {f"{span.context.trace_id:032x}" for span in (submit, assign, run, complete)} == {CALLER[3:35]}
    assert f"{submit.parent.span_id:016x}" == CALLER[36:52]
    assert assign.parent.span_id == run.parent.span_id == submit.context.span_id
    assert complete.parent.span_id == run.context.span_id and inside == context.trace
    assert assign.end_time - assign.start_time == 1_000_000_000


async def test_every_task_of_a_graph_or_array_carries_the_trace_context(api: Api, spans: InMemorySpanExporter) -> None:
    one: dict[str, Any] = {"task_type": "t"}
    graph = {"tasks": [one | {"name": "a"}, one | {"name": "b", "dependencies": ["a"], "labels": {"traceparent": "own"}}]}
    await api.call("POST", "/tasks/distributed", [one, graph])
    first, second = api.native.proposed
    marks = [task["labels"]["traceparent"] for command in (first, second) for task in command[1]["tasks"]]
    assert len(marks) == 4 and len(set(marks[:3])) == 1 and marks[3] == "own"


def test_pending_spans_are_exported_at_shutdown() -> None:
    got: list[tuple[str, bytes]] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            got.append((self.path, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, format: str, *arguments: Any) -> None:
            """Suppresses the request log."""

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        made = provider(f"http://127.0.0.1:{server.server_port}/", "node-7")
        made.get_tracer("t").start_span("submit").end()
        made.shutdown()
        server.shutdown()
    ((path, body),) = got
    assert path == "/v1/traces" and b"submit" in body and b"node-7" in body


def test_without_opentelemetry_the_context_still_has_the_traceparent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "opentelemetry.trace")
    context = Context({"task_id": TASK, "epoch": 1, "traceparent": CALLER}, {}, Lease(), lambda: None)
    with running(context):
        assert context.trace == CALLER
    assert delivering(context) is None
    assert Context({"task_id": TASK, "epoch": 1}, {}, Lease(), lambda: None).trace is None


async def test_submits_work_while_the_sdk_is_disabled(api, monkeypatch):
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    api.component(Tracing).start(TracerProvider())
    assert (await api.call("POST", "/tasks/distributed", {"task_type": "t"})).status == 202
