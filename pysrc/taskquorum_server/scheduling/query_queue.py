"""Questions of the event loop to the policy thread, which alone may read the view.

What always holds: every question is answered once, on the loop's thread, with a value or a problem; a question that fails is
that caller's problem and never the policy's; on a node that does not lead, the answer is that it does not.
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
"""Questions that wait; more are refused with 429."""
ANSWER_S: Final = 5.0
"""A question that is not answered by then fails with 503."""


def for_json(query: Callable[[Policy, int], Any]) -> Callable[[Policy, int], Any]:
    """Interpreted kernels return numpy's scalars where machine code returns Python's, and JSON takes only the latter."""
    return lambda policy, now_us: msgspec.to_builtins(query(policy, now_us), enc_hook=lambda scalar: scalar.item())


class _Query:
    """Belongs to the loop's thread; the policy thread only reads `function`."""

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
        except Exception:  # The edge to the caller, as in `node.guarded`.
            LOG.exception("internal error: the callback of a policy query failed, answering 500")
            self._failed(ProblemError("the request failed"))


class PolicyQueryQueue:
    """Where questions wait. `wake` ends the policy thread's wait for deltas."""

    def __init__(self, loop: AbstractEventLoop, wake: Callable[[], None]) -> None:
        self._loop = loop
        self._wake = wake
        self._waiting: deque[_Query] = deque()

    def submit(
        self, function: Callable[[Policy, int], T], then: Callable[[T], None], failed: Callable[[ProblemError], None]
    ) -> None:
        """Makes the policy thread call `function(policy, cluster time in µs)`, and passes its value to `then`. The value must
        not refer to the view, which changes. Fails with 503 `no_leader` where this node does not lead."""
        if len(self._waiting) >= WAITING_MAX:
            failed(BusyError("too many policy queries are waiting", retry_after_s=1))
            return
        query = _Query(function, then, failed)
        timeout = UnavailableError("the policy query timed out", code="no_answer", retry_after_s=1)
        self._loop.call_later(ANSWER_S, query.end, None, timeout)
        self._waiting.append(query)
        self._wake()

    def answer_waiting(self, policy: Policy | None, now_us: int) -> None:
        """Answers all that wait; `policy` is None on a node that does not lead. For the policy thread."""
        while self._waiting:
            query = self._waiting.popleft()
            answer, problem = None, None
            try:
                if policy is None:
                    raise UnavailableError("this node does not lead", code="no_leader", retry_after_s=1)
                answer = query.function(policy, now_us)
            except ProblemError as raised:
                problem = raised
            except Exception:  # One caller's bug must not end the placement.
                LOG.exception("internal error: a policy query failed, answering 500")
                problem = ProblemError("the request failed")
            self._loop.call_soon_threadsafe(query.end, answer, problem)
