"""Collects the spans of agents in this process, without an exporter that would send them anywhere."""

from collections.abc import Mapping
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from taskquorum.agent.attempt.state import AttemptState


def collect_spans(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    return exporter


def trace_assignments(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives every assignment a `traceparent`, as a node with `--otlp-endpoint` does (see tests/api/test_tracing.py)."""
    take = AttemptState._take_attempt

    def take_traced(state: AttemptState, assignment: Mapping[str, Any], wake: Any) -> None:
        take(state, {**assignment, "traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}, wake)

    monkeypatch.setattr(AttemptState, "_take_attempt", take_traced)
