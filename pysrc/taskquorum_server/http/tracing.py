"""Creates OpenTelemetry spans that follow a task from its submit through its assignment to the agent.

A submit continues the trace in its `traceparent` header, or starts a new trace. The context must follow the task to any node, so
it is stored in the task's `traceparent` label (W3C Trace Context) unless the task already has that label. The node that sends the
assignment passes the context to the agent, whose spans are created in taskquorum/agent/runner/tracing.py.

No request ever waits for a span: an OpenTelemetry thread exports spans and drops them when its queue is full. A node without
`--otlp-endpoint` neither loads OpenTelemetry nor creates spans.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from time import monotonic, time_ns
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ConfigError, ProblemError
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import OnOutcomes, Outcome, Propose
from taskquorum_server.process.turns import paced

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

    from taskquorum_server._native import StateReader
    from taskquorum_server.http.caller import Caller

LABEL: Final = "traceparent"
STATE_LABEL: Final = "tracestate"
LABELS_MAX: Final = 64
LABEL_LENGTH_MAX: Final = 255
ASSIGNED_MAX: Final = 10_000
EXPORT_S: Final = 2
"""Timeout for exporting spans. It is short so that an unreachable collector does not delay the node's shutdown."""
_Tasks = list[dict[str, Any]]


class _Event(msgspec.Struct):
    type: str
    at: datetime
    epoch: int = 0


class _Traced(msgspec.Struct):
    """The fields of a stored task that tracing needs."""

    task_type: str = ""
    labels: dict[str, str] = {}
    events: list[_Event] = []


_task: Final = msgspec.json.Decoder(_Traced)


def provider(endpoint: str, node_id: str) -> TracerProvider:
    """Returns a provider that exports spans to an OTLP/HTTP collector, and flushes them when the process exits.

    Raises ConfigError if the `otel` extra is not installed.
    """
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
    except ImportError as error:
        raise ConfigError(
            "--otlp-endpoint needs the OpenTelemetry packages. Install them with: pip install 'taskquorum[otel]'"
        ) from error
    tracer_provider = TracerProvider(resource=Resource.create({"service.name": "taskquorum", "service.instance.id": node_id}))
    tracer_provider.add_span_processor(
        BatchSpanProcessor(OTLPSpanExporter(endpoint=f"{endpoint.rstrip('/')}/v1/traces", timeout=EXPORT_S))
    )
    return tracer_provider


class Tracing:
    """Creates the spans of one node."""

    def __init__(self) -> None:
        self.is_on = False
        """False until `start` is called. The other methods must not be used before then."""
        self._traced_attempts: dict[tuple[str, int], None] = {}
        """Recent attempts for which an `assign` span was already exported. It prevents duplicate spans when two polls return the
        same assignment.
        """

    def start(self, provider: TracerProvider) -> None:
        """Turns tracing on."""
        from opentelemetry import trace
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self._trace = trace
        self._tracer = provider.get_tracer("taskquorum")
        self._context = TraceContextTextMapPropagator()
        self.is_on = True

    def submit(self, call: Caller, propose: Propose, commands: Sequence[cmd.Grows], then: OnOutcomes) -> None:
        """Passes submits to `propose` inside a span that runs from the start of the request until they are applied."""
        began_ns = time_ns() - int((monotonic() - call.started) * 1e9)
        parent = self._context.extract(_context_of_request(call.headers))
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

        for command in commands if LABEL in carrier else ():  # OTEL_SDK_DISABLED leaves the carrier empty.
            add_label(command, carrier[LABEL], carrier.get(STATE_LABEL, ""))
        propose(commands, applied, failed)

    def trace_assignments(self, assignments: bytes, native: StateReader) -> bytes:
        """Adds each task's `traceparent` to a JSON array of assignments, and exports an `assign` span for each traced task."""
        tasks: _Tasks = msgspec.json.decode(assignments, type=list[dict[str, msgspec.Raw]])
        for task in tasks:
            task_id = msgspec.json.decode(task["task_id"])
            epoch = msgspec.json.decode(task["epoch"])
            _, row = native.task(uuid_bytes(task_id), False, True)
            stored = _task.decode(row) if row is not None else _Traced()
            if LABEL in stored.labels:
                task.update(_trace_context(stored))
                self._trace_assignment(task_id, epoch, stored)
        return msgspec.json.encode(tasks)

    def _trace_assignment(self, task_id: str, epoch: int, task: _Traced) -> None:
        """Exports a span from the task's previous event to its assignment, using the timestamps in the log."""
        if (task_id, epoch) in self._traced_attempts:
            return
        self._traced_attempts[task_id, epoch] = None
        if len(self._traced_attempts) > ASSIGNED_MAX:
            del self._traced_attempts[next(iter(self._traced_attempts))]
        for before, event in zip(task.events, task.events[1:], strict=False):
            if event.type == "assigned" and event.epoch == epoch:
                parent = self._context.extract(_trace_context(task))
                span_attributes: dict[str, str | int] = {
                    "taskquorum.task_id": task_id,
                    "taskquorum.task_type": task.task_type,
                    "taskquorum.epoch": epoch,
                }
                span = self._tracer.start_span("assign", parent, attributes=span_attributes, start_time=_ns(before.at))
                span.end(_ns(event.at))


def _ns(moment: datetime) -> int:
    return int(moment.timestamp() * 1e6) * 1000


def _trace_context(task: _Traced) -> dict[str, str]:
    return {name: task.labels[name] for name in (LABEL, STATE_LABEL) if name in task.labels}


def _context_of_request(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the last `traceparent`, and the last `tracestate` entry for each key.

    An instrumented HTTP library appends its values to those that the SDK has set. Repeated headers arrive joined by commas.
    """
    traceparent = headers.get("traceparent", "").rpartition(",")[2].strip()
    entries = (entry.strip() for entry in headers.get("tracestate", "").split(","))
    entries_by_key = {entry.partition("=")[0]: entry for entry in entries if entry}
    return {"traceparent": traceparent, "tracestate": ",".join(entries_by_key.values())}


def add_label(command: cmd.Grows, traceparent: str, tracestate: str = "") -> None:
    """Adds the trace context to the labels of the command's tasks. Skips tasks that have their own context or too many labels."""
    while len(tracestate) > LABEL_LENGTH_MAX:  # Shorten it by dropping whole entries from the end, as W3C Trace Context requires.
        tracestate = tracestate.rpartition(",")[0]
    for task in paced(command.tasks):
        if LABEL not in task.labels and len(task.labels) < LABELS_MAX:
            state = {STATE_LABEL: tracestate} if tracestate and len(task.labels) + 1 < LABELS_MAX else {}
            task.labels = {LABEL: traceparent, **state, **task.labels}
