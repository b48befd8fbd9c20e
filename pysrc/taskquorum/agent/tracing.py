"""An attempt as spans in the trace of its task, where the agent's program uses OpenTelemetry.

The agent needs no package and configures nothing: it uses the program's own tracer provider. A program that does not
import OpenTelemetry pays for a look into a dictionary.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.agent.context import Context


def _tracing(context: Context) -> tuple[Any, Any] | None:
    """(tracer, the task's own context), None when there is no trace to continue."""
    api = sys.modules.get("opentelemetry.trace")
    if api is None or context.trace is None:
        return None
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return api.get_tracer("taskquorum"), TraceContextTextMapPropagator().extract({"traceparent": context.trace})


@contextmanager
def running(context: Context) -> Iterator[None]:
    """The span `run`, current while the task's function runs; an exception marks it as failed."""
    tracing = _tracing(context)
    if tracing is None:
        yield
        return
    tracer, parent = tracing
    about = {"taskquorum.task_id": context.task_id, "taskquorum.task_type": context.task_type, "taskquorum.epoch": context.fence}
    with tracer.start_as_current_span("run", parent, attributes=about) as span:
        own = span.get_span_context()
        if own.is_valid:
            context.trace = f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"
        yield


def delivering(context: Context) -> Callable[[], None] | None:
    """Begins the span `complete`, from the function's end until the cluster has the result; what ends it."""
    tracing = _tracing(context)
    if tracing is None:
        return None
    tracer, parent = tracing
    end: Callable[[], None] = tracer.start_span("complete", parent).end
    return end
