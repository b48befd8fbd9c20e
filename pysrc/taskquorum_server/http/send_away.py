"""Sends waiting requests to another node when this node cannot keep up (invariants.md: work-outlasts-a-sick-node).

Only a request that its client has marked as repeatable is ended. That is not enough for a write, because its proposal may still
be applied after the client's later requests, and undo them. A write must therefore also be harmless when it arrives late.

The handler is not told. To the handler, a disconnected client would mean that it must give up a lock or a place in a queue,
although the retry on the other node is about to take them over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from taskquorum.common.protocol import REPEATABLE_HEADER
from taskquorum.errors import OutcomeUnknownError, ProblemError, UnavailableError
from taskquorum_server._http import Request
from taskquorum_server.http import problems
from taskquorum_server.http.lifetime import Lifetime

_HEADER: Final = REPEATABLE_HEADER.lower()

HARMLESS_WHEN_LATE: Final = frozenset({
    # These change nothing that is stored.
    "wait_for_any_task", "wait_for_tasks", "send_heartbeat", "write_output",
    # The task's id prevents a second submit.
    "submit_task",
    # The attempt's epoch, and the step's name, prevent a second effect.
    "start_task", "complete_task", "fail_task", "suspend_task", "expand_task", "report_work", "confirm_stopped",
    "begin_step", "record_steps", "record_agent_steps", "await_steps", "call_tasks", "call_graph", "call_map",
})  # fmt: skip
"""The names of the routes that may be ended early, besides reads and writes with an idempotency key."""


class WaitingRequests:
    """The requests of one node that have not got their response yet."""

    def __init__(self, lifetime: Lifetime) -> None:
        self._lifetime = lifetime
        self.list: Callable[[], Iterable[Request]] = lambda: ()
        """Returns the requests. The process sets it once the HTTP server exists."""

    def send_away(self) -> None:
        """Ends the repeatable requests with an error that their clients retry on the next node."""
        for request in self.list():
            if _HEADER in request.headers and not _is_about_this_node(request) and self._cannot_harm_later(request):
                problem = _problem(request.method)
                body, extra = problems.render(problem)
                request.answer_in_advance(problem.status, body, problems.CONTENT_TYPE, extra)

    def _cannot_harm_later(self, request: Request) -> bool:
        route = request.route
        has_key = "Idempotency-Key" in route.headers and "idempotency-key" in request.headers
        return (
            request.method == "GET" or route.name in HARMLESS_WHEN_LATE or has_key or request in self._lifetime.applied_requests
        )


def _is_about_this_node(request: Request) -> bool:
    return request.route is None or request.route.process_only or "consistency=local" in request.query.split("&")


def _problem(method: str) -> ProblemError:
    if method == "GET":
        return UnavailableError("this node is not keeping up with the cluster. Retry on another node.", code="lagging")
    return OutcomeUnknownError(
        "this node is not keeping up with the cluster, and the request may or may not take effect. Retry on another node with "
        "the same id or idempotency key."
    )
