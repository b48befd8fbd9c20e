"""Passes queries from the event loop to the policy thread, which is the only thread that may read the view.

Every query gets exactly one result or error, which is delivered on the loop's thread. An exception in a query only fails that
query and never the policy. On a node that is not the leader, queries fail with `no_leader`.
"""

from __future__ import annotations

import logging
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from taskquorum.errors import BusyError, ProblemError, UnavailableError

if TYPE_CHECKING:
    from taskquorum_server.scheduling.policy import Policy

LOG = logging.getLogger("taskquorum.scheduling")
T = TypeVar("T")

WAITING_MAX: Final = 256
"""Maximum number of waiting queries. Further queries are rejected with status 429."""
ANSWER_S: Final = 5.0
"""Timeout after which a query fails with status 503."""


def for_json(query: Callable[[Policy, int], Any]) -> Callable[[Policy, int], Any]:
    """Wraps a query to convert numpy scalars in its result, which interpreted kernels return and JSON cannot encode."""
    return lambda policy, now_us: msgspec.to_builtins(query(policy, now_us), enc_hook=lambda scalar: scalar.item())


class _Query:
    """A pending query. It is owned by the loop's thread, and the policy thread only reads `function`."""

    def __init__(
        self, function: Callable[[Policy, int], Any], then: Callable[[Any], None], failed: Callable[[ProblemError], None]
    ):
        self.function = function
        self._then = then
        self._failed = failed
        self.open = True

    def end(self, answer: Any, problem: ProblemError | None) -> None:
        if not self.open:
            return
        self.open = False
        if problem is not None:
            self._failed(problem)
            return
        try:
            self._then(answer)
        except ProblemError as raised:
            self._failed(raised)
        except Exception:  # A bug in the callback only fails its own request, as in `node.guarded`.
            LOG.exception(
                "internal error: the callback of a policy query failed, responding with status 500; please report this bug"
            )
            self._failed(
                ProblemError(
                    "the request failed because of an internal error. Retry, and check the server log if it fails again."
                )
            )


class PolicyQueryQueue:
    """Queue of queries for the policy thread. `wake` interrupts that thread's wait for a batch."""

    def __init__(self, loop: AbstractEventLoop, wake: Callable[[], None]) -> None:
        self._loop = loop
        self._wake = wake
        self._waiting: deque[_Query] = deque()

    def submit(
        self, function: Callable[[Policy, int], T], then: Callable[[T], None], failed: Callable[[ProblemError], None]
    ) -> None:
        """Runs `function(policy, cluster time in µs)` on the policy thread, and passes the result to `then`.

        The result must not refer to the view, which keeps changing. The query fails with 503 `no_leader` if this node is not the
        leader.
        """
        if len(self._waiting) >= WAITING_MAX:
            failed(BusyError("too many queries are waiting for the scheduler. Retry in a second.", retry_after_s=1))
            return
        query = _Query(function, then, failed)
        timeout = UnavailableError(
            f"the scheduler did not respond within {ANSWER_S:g} s. Retry, and check the leader's load if this continues.",
            code="no_answer",
            retry_after_s=1,
        )
        self._loop.call_later(ANSWER_S, query.end, None, timeout)
        self._waiting.append(query)
        self._wake()

    @property
    def waiting(self) -> int:
        """The number of queries that have not run yet."""
        return len(self._waiting)

    def answer_waiting(self, policy: Policy | None, now_us: int, count: int | None = None) -> None:
        """Runs the oldest `count` queries, or all of them.

        Call it on the policy thread, with `policy` None if this node is not the leader.
        """
        for _ in range(self.waiting if count is None else count):
            query = self._waiting.popleft()
            answer = None
            problem = None
            try:
                if policy is None:
                    raise UnavailableError(
                        "only the leader can serve this request, and this node is not the leader. Retry in a second.",
                        code="no_leader",
                        retry_after_s=1,
                    )
                answer = query.function(policy, now_us)
            except ProblemError as raised:
                problem = raised
            except Exception:  # A bug in one query must not stop the scheduler.
                LOG.exception("internal error: a policy query failed, responding with status 500; please report this bug")
                problem = ProblemError(
                    "the request failed because of an internal error. Retry, and check the server log if it fails again."
                )
            self._loop.call_soon_threadsafe(query.end, answer, problem)
