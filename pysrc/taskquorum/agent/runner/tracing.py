"""Adds an attempt's spans to its task's trace if the agent's program uses OpenTelemetry.

The agent does not depend on OpenTelemetry or configure it, but uses the program's own tracer provider. If the program does not
import OpenTelemetry, the only cost is one dictionary lookup.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from taskquorum.common.imported import imported

if TYPE_CHECKING:
    from taskquorum.agent.context import Context


def _tracing(context: Context) -> tuple[Any, Any] | None:
    """Returns the tracer and the task's trace context, or None if there is no trace to continue."""
    if context.trace is None or (api := imported("opentelemetry.trace")) is None:
        return None
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    carrier = {"traceparent": context.trace, "tracestate": context._state.assignment.get("tracestate", "")}
    return api.get_tracer("taskquorum"), TraceContextTextMapPropagator().extract(carrier)


@contextmanager
def running(context: Context) -> Iterator[None]:
    """Opens the `run` span, which is current while the task function runs. An exception marks the span as failed.

    The span's kind and `messaging.*` attributes follow OpenTelemetry's conventions for a consumer that processes a message.
    """
    tracing = _tracing(context)
    if tracing is None:
        yield
        return
    from opentelemetry.trace import SpanKind

    tracer, parent = tracing
    about = {
        "messaging.system": "taskquorum",
        "messaging.operation.name": "run",
        "messaging.operation.type": "process",
        "messaging.destination.name": context.task_type,
        "messaging.message.id": context.task_id,
        "taskquorum.task_id": context.task_id,
        "taskquorum.task_type": context.task_type,
        "taskquorum.epoch": context._state.key[1],
    }
    with tracer.start_as_current_span("run", parent, SpanKind.CONSUMER, attributes=about) as span:
        own = span.get_span_context()
        if own.is_valid:
            context.trace = f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"
        yield


def delivering(context: Context) -> Callable[[], None] | None:
    """Starts the `complete` span, which lasts until the cluster has the result. Returns the function that ends the span."""
    tracing = _tracing(context)
    if tracing is None:
        return None
    tracer, parent = tracing
    end: Callable[[], None] = tracer.start_span("complete", parent).end
    return end
