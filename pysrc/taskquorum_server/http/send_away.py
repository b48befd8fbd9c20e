"""Sends waiting requests to another node when this node cannot keep up (invariants.md: work-outlasts-a-sick-node).

A write that has been proposed may still take effect, so only a request that its client has marked as repeatable is ended. Its
handler is not told. To the handler, a disconnected client would mean that it must give up a lock or a place in a queue, although
the retry on the other node is about to take them over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from taskquorum.common.protocol import REPEATABLE_HEADER
from taskquorum.errors import OutcomeUnknownError, ProblemError, UnavailableError
from taskquorum_server._http import Request
from taskquorum_server.http import problems

_HEADER: Final = REPEATABLE_HEADER.lower()


class WaitingRequests:
    """The requests of one node that have not got their response yet."""

    def __init__(self) -> None:
        self.list: Callable[[], Iterable[Request]] = lambda: ()
        """Returns the requests. The process sets it once the HTTP server exists."""

    def send_away(self) -> None:
        """Ends the repeatable requests with an error that their clients retry on the next node."""
        for request in self.list():
            if _HEADER in request.headers and not _is_about_this_node(request):
                problem = _problem(request.method)
                body, extra = problems.render(problem)
                request.answer_in_advance(problem.status, body, problems.CONTENT_TYPE, extra)


def _is_about_this_node(request: Request) -> bool:
    return request.route is None or request.route.process_only or "consistency=local" in request.query.split("&")


def _problem(method: str) -> ProblemError:
    if method == "GET":
        return UnavailableError("this node is not keeping up with the cluster. Retry on another node.", code="lagging")
    return OutcomeUnknownError(
        "this node is not keeping up with the cluster, and the request may or may not take effect. Retry on another node with "
        "the same id or idempotency key."
    )
