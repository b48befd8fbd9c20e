"""Adds a span for each step that runs, if the agent's program uses OpenTelemetry (see `agent/runner/tracing.py`)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final, Protocol

from taskquorum.agent.replay.call import DurableCall
from taskquorum.common.imported import imported
from taskquorum.common.lease import Key

TRACING: Final = "opentelemetry.trace"
_UNTRACED: Final = nullcontext()


class TracedAttempt(Protocol):
    """The attempt that a step belongs to, with its `traceparent`."""

    key: Key
    trace: str | None


def step_span(state: TracedAttempt, call: DurableCall) -> AbstractContextManager[None]:
    """Opens a span for one run of a step's function, beneath the span that was current when the step was called.

    A replayed step does not run its function, so it has no span.
    """
    # Use getattr with a default, because another thread may have imported the module only partly so far.
    current_span = getattr(imported(TRACING), "get_current_span", None)
    if current_span is None:
        return _UNTRACED
    if current_span().get_span_context().is_valid:
        return _step_span(state, call, None)
    if state.trace is None:
        return _UNTRACED
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    # The step was called from a thread that did not inherit the task function's context.
    return _step_span(state, call, TraceContextTextMapPropagator().extract({"traceparent": state.trace}))


@contextmanager
def _step_span(state: TracedAttempt, call: DurableCall, parent: Any) -> Iterator[None]:
    from opentelemetry import trace

    about: dict[str, Any] = {
        "taskquorum.task_id": state.key[0],
        "taskquorum.epoch": state.key[1],
        "taskquorum.step.name": call.name,
        "taskquorum.step.kind": call.kind,
    }
    if call.work is not None and call.work.quota is not None:
        about["taskquorum.step.quota"] = call.work.quota
    # An exception's message is left out, because a provider's error can quote the prompt.
    with trace.get_tracer("taskquorum").start_as_current_span(
        f"{call.kind} {call.name}", parent, attributes=about, record_exception=False, set_status_on_exception=False
    ) as span:
        call.span = span
        try:
            yield
        except Exception as error:
            span.set_attribute("error.type", type(error).__qualname__)
            span.set_status(trace.StatusCode.ERROR)
            raise
        finally:
            call.span = None
            span.set_attributes({f"taskquorum.step.cost.{unit}": amount for unit, amount in call.cost.items()})


@contextmanager
def inside_step(call: DurableCall) -> Iterator[None]:
    """Makes a step's span current in a block that runs outside the step's own asyncio task."""
    if call.span is None:
        yield
        return
    from opentelemetry import context, trace

    outer = context.get_current()
    context.attach(trace.set_span_in_context(call.span))
    try:
        yield
    finally:
        # Restore the outer context by attaching it. `detach` would fail in a generator that is resumed in another context.
        context.attach(outer)
