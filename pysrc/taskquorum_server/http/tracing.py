"""Traces, where they are enabled: one from a submit over the assignment to the agent and its result.

A submit continues the trace of its `traceparent` header, or begins one. The context must follow the task to any node, so the task
carries it in the label `traceparent` (W3C Trace Context); a task that has such a label keeps it. The node that sends the
assignment passes it to the agent, whose own spans are in taskquorum/agent/tracing.py.

What always holds: nothing waits for a span (a thread of the SDK exports them, and drops what exceeds its queue), and a node
without `--otlp-endpoint` neither loads nor does anything of this.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from time import monotonic, time_ns
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ConfigError, ProblemError
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import OnOutcomes, Outcome, Propose

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

    from taskquorum_server.http.call import Call
    from taskquorum_server.node.protocol import Native

LABEL: Final = "traceparent"
LABELS_MAX: Final = 64
ASSIGNED_MAX: Final = 10_000
EXPORT_S: Final = 2
"""A receiver that is gone must not hold up the end of a node."""
_Tasks = list[dict[str, Any]]


class _Event(msgspec.Struct):
    type: str
    at: datetime
    epoch: int = 0


class _Traced(msgspec.Struct):
    """What of a stored task a trace needs."""

    task_type: str = ""
    labels: dict[str, str] = {}
    events: list[_Event] = []


_task: Final = msgspec.json.Decoder(_Traced)


def provider(endpoint: str, node_id: str) -> TracerProvider:
    """Exports to an OTLP/HTTP receiver, what is left when the process ends too. Raises ConfigError when the extra is not
    installed."""
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ImportError as error:
        raise ConfigError("--otlp-endpoint: traces need the extra: pip install 'taskquorum[otel]'") from error
    tracer_provider = TracerProvider(resource=Resource.create({"service.name": "taskquorum", "service.instance.id": node_id}))
    tracer_provider.add_span_processor(
        BatchSpanProcessor(OTLPSpanExporter(endpoint=f"{endpoint.rstrip('/')}/v1/traces", timeout=EXPORT_S))
    )
    return tracer_provider


class Tracing:
    """Makes the spans of one node."""

    def __init__(self, provider: TracerProvider) -> None:
        from opentelemetry import trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._trace = trace
        self._tracer = provider.get_tracer("taskquorum")
        self._context = TraceContextTextMapPropagator()
        self._traced_attempts: dict[tuple[str, int], None] = {}
        """The newest attempts that have their span: an agent may have two polls, and both may return the same assignment."""

    def submit(self, call: Call, propose: Propose, commands: Sequence[cmd.Grows], then: OnOutcomes) -> None:
        """Hands submits to `propose` in a span that began with the request and ends when they are applied."""
        request = call.request
        began_ns = time_ns() - int((monotonic() - request.started) * 1e9)
        parent = self._context.extract({name: request.headers.get(name, "") for name in ("traceparent", "tracestate")})
        span = self._tracer.start_span("submit", parent, self._trace.SpanKind.SERVER, start_time=began_ns)
        carrier: dict[str, str] = {}
        self._context.inject(carrier, self._trace.set_span_in_context(span))

        def applied(outcomes: list[Outcome]) -> None:
            span.set_attribute("taskquorum.refused", sum(outcome.refusal != 0 for outcome in outcomes))
            span.end()
            then(outcomes)

        def failed(problem: ProblemError) -> None:
            span.set_status(self._trace.StatusCode.ERROR, problem.code)
            span.end()
            call.fail(problem)

        for command in commands:
            add_label(command, carrier[LABEL])
        propose(commands, applied, failed)

    def trace_assignments(self, assignments: bytes, native: Native) -> bytes:
        """The assignments (a JSON array), each with the `traceparent` of its task if it has one; exports a span from the last
        wait to the assignment."""
        tasks: _Tasks = msgspec.json.decode(assignments, type=list[dict[str, msgspec.Raw]])
        for task in tasks:
            task_id, epoch = msgspec.json.decode(task["task_id"]), msgspec.json.decode(task["epoch"])
            _, row = native.task(uuid_bytes(task_id), False, True)
            stored = _task.decode(row) if row is not None else _Traced()
            if LABEL in stored.labels:
                task[LABEL] = stored.labels[LABEL]
                self._trace_assignment(task_id, epoch, stored)
        return msgspec.json.encode(tasks)

    def _trace_assignment(self, task_id: str, epoch: int, task: _Traced) -> None:
        """From what the task waited in last until its assignment, by the times in the log."""
        if (task_id, epoch) in self._traced_attempts:
            return
        self._traced_attempts[task_id, epoch] = None
        if len(self._traced_attempts) > ASSIGNED_MAX:
            del self._traced_attempts[next(iter(self._traced_attempts))]
        for before, event in zip(task.events, task.events[1:], strict=False):
            if event.type == "assigned" and event.epoch == epoch:
                parent = self._context.extract({LABEL: task.labels[LABEL]})
                span_attributes: dict[str, str | int] = {
                    "taskquorum.task_id": task_id,
                    "taskquorum.task_type": task.task_type,
                    "taskquorum.epoch": epoch,
                }
                span = self._tracer.start_span("assign", parent, attributes=span_attributes, start_time=_ns(before.at))
                span.end(_ns(event.at))


def _ns(moment: datetime) -> int:
    return int(moment.timestamp() * 1e6) * 1000


def add_label(command: cmd.Grows, traceparent: str) -> None:
    """Adds the label to the command's tasks, except those that have one or LABELS_MAX others."""
    for task in command.tasks:
        if len(task.labels) < LABELS_MAX:
            task.labels = {LABEL: traceparent, **task.labels}
