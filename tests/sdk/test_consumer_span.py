"""Checks that a task's span follows OpenTelemetry's messaging conventions and continues the caller's trace state."""

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from taskquorum.agent.context import Context
from taskquorum.agent.runner.tracing import running
from taskquorum.common.lease import Lease

TASK_ID = "00000000-0000-4000-8000-000000000001"


def test_run_is_a_consumer_span(monkeypatch: pytest.MonkeyPatch) -> None:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    traced = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "vendor=1"}
    assignment = {"task_id": TASK_ID, "epoch": 1, "task_type": "summarize", "task_data": {}, **traced}

    with running(Context(assignment, {}, Lease(), lambda: None)):
        pass

    (span,) = exporter.get_finished_spans()
    assert (span.name, span.kind, dict(span.context.trace_state)) == ("run", trace.SpanKind.CONSUMER, {"vendor": "1"})
    assert {name: value for name, value in span.attributes.items() if name.startswith("messaging.")} == {
        "messaging.system": "taskquorum",
        "messaging.operation.name": "run",
        "messaging.operation.type": "process",
        "messaging.destination.name": "summarize",
        "messaging.message.id": TASK_ID,
    }
