"""Reports to the cluster: sends what the outbox holds, and acts on the answer for each item.

A lone result is sent at once. Those that come while a request is in flight go with the next one: at most `IN_FLIGHT_MAX` are in
flight, and two begin `SPACING_S` apart, so that an agent with thousands of short tasks a second needs few requests for them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import aiohttp

from taskquorum.agent.attempt import failure
from taskquorum.agent.bidding import Bidding
from taskquorum.agent.channel import ends_registration
from taskquorum.agent.config import Counts
from taskquorum.agent.exceptions import LeaseLost
from taskquorum.agent.outbox import (
    Answers,
    Batch,
    Entry,
    Outbox,
)
from taskquorum.client.transport import backoff_s
from taskquorum.common.lease import Lease, lease_clock
from taskquorum.errors import ProblemError, ServerUnreachableError, problem_error

IN_FLIGHT_MAX = 2
SPACING_S = 0.002
PROGRESS_INTERVAL_S = 0.2
"""Progress and log lines alone wait so long for more of them; checkpoints and results do not wait."""
BIDS_MAX = 200
RETRY_STATUSES = (429, 502, 503, 504)
"""The same may be accepted later. A full disk (507) is not among them: it accepts results, which must not wait behind a
checkpoint."""

log = logging.getLogger("taskquorum.agent")


class Channel(Protocol):
    """How reports reach a server."""

    async def report(self, batch: Batch) -> Answers:
        """Raises ProblemError when the request was refused as a whole, aiohttp.ClientError, OSError or TimeoutError without an
        answer."""


class Reporter:
    """Sends reports for one registration."""

    def __init__(
        self,
        outbox: Outbox,
        lease: Lease,
        bidding: Bidding,
        counts: Counts,
        *,
        on_settled: Callable[[], None],
        on_lost: Callable[[Entry, str], None],
        on_unregistered: Callable[[ProblemError], None],
    ) -> None:
        """`on_settled` follows each answer, `on_lost` an attempt that another one has replaced, `on_unregistered` an answer that
        ends the registration, or the agent."""
        self.channel: Channel | None = None
        self._outbox, self._lease, self._bidding, self._counts = outbox, lease, bidding, counts
        self._on_settled, self._on_lost, self._on_unregistered = on_settled, on_lost, on_unregistered
        self._loop = asyncio.get_running_loop()
        self._in_flight: set[asyncio.Task[None]] = set()
        self._began_at = 0.0
        self._failures = 0
        self._deferred = False
        self._timer: asyncio.TimerHandle | None = None
        self._can_wait = False
        """The timer is set for something that can wait."""

    def wake(self) -> None:
        """Sends soon: there is something that should not wait."""
        if self._timer is None or self._can_wait:
            self._wake_in(0.0)

    def wake_later(self) -> None:
        """Sends within `PROGRESS_INTERVAL_S`: there is something that can wait for more."""
        if self._timer is None:
            self._wake_in(PROGRESS_INTERVAL_S)

    def _wake_in(self, delay_s: float) -> None:
        now = self._loop.time()
        at = max(now + delay_s, self._began_at + SPACING_S)
        if self._failures:
            at = max(at, self._began_at + backoff_s(self._failures))
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._can_wait = self._loop.call_at(at, self._send), delay_s > 0

    def _send(self) -> None:
        self._timer = None
        if self.channel is None or len(self._in_flight) >= IN_FLIGHT_MAX:
            return  # The end of a request wakes it again.
        batch, lost = self._outbox.take(lease_clock())
        for entry in lost:
            self._on_lost(entry, "its lease ran out")
        batch.bids = self._bidding.take(BIDS_MAX)
        if not batch:
            return
        self._began_at = self._loop.time()
        request = self._loop.create_task(self._request(self.channel, batch))
        self._in_flight.add(request)
        request.add_done_callback(self._ended)
        if self._outbox.is_ready or self._bidding.waiting:
            self.wake()

    def _ended(self, request: asyncio.Task[None]) -> None:
        self._in_flight.discard(request)
        if not request.cancelled() and (error := request.exception()) is not None:
            log.error("a report failed; it is sent again", exc_info=error)
        if self._outbox.is_ready or self._bidding.waiting:
            self.wake()
        self._on_settled()

    async def close(self) -> None:
        """Ends what is in flight."""
        if self._timer is not None:
            self._timer.cancel()
        requests = list(self._in_flight)
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)

    async def _request(self, channel: Channel, batch: Batch) -> None:
        is_settled = False
        self._deferred = False
        try:
            self._settle(batch, await channel.report(batch))
            is_settled = True
        except ProblemError as problem:
            is_settled = self._refused(batch, problem)
        except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
            log.warning("no answer to a report (%s): retrying on the next server", error or type(error).__name__)
        finally:
            if not is_settled:
                self._outbox.requeue(batch)
                self._bidding.requeue(batch.bids)
            self._failures = 0 if is_settled and not self._deferred else self._failures + 1

    def _refused(self, batch: Batch, problem: ProblemError) -> bool:
        """All of a request was refused; whether that was dealt with. Else it is sent again."""
        if ends_registration(problem):
            self._on_unregistered(problem)
            return False
        if problem.status in RETRY_STATUSES:
            return False
        if len(batch.entries) > 1 or (batch.entries and batch.bids):
            # One item that no server accepts must not delay the others, nor be lost with them.
            self._outbox.requeue(batch, separately=True)
            self._bidding.requeue(batch.bids)
            return True
        for entry, report in () if (problem.field or "").startswith("/results") else batch.reports:
            self._report_refused(entry, problem)
            report.settle(problem)
            entry.report = None
        if not batch.reports or (problem.field or "").startswith("/results"):
            for entry in batch.results:
                self._result_refused(entry, problem)
        for entry in batch.begun:
            entry.begun = False
        if batch.bids:
            log.warning("bids were refused: %s", problem)
        self._outbox.complete(batch)
        return True

    def _settle(self, batch: Batch, answers: Answers) -> None:
        for at, entry in enumerate(batch.begun):
            self._begin_answered(entry, None if answers.begun is None else answers.begun[at])
        for at, (entry, report) in enumerate(batch.reports):
            self._report_answered(entry, report, None if answers.reports is None else answers.reports[at])
        for at, entry in enumerate(batch.results):
            self._result_answered(entry, None if answers.results is None else answers.results[at])
        self._outbox.complete(batch)

    def _begin_answered(self, entry: Entry, answer: Mapping[str, Any] | None) -> None:
        problem = _problem(answer)
        if self._is_deferred(problem):
            return
        entry.begun = False
        if problem is not None:
            self._lose(entry, problem)
        if entry.on_begun is not None:
            entry.on_begun(problem is None)

    def _report_answered(self, entry: Entry, report: Any, answer: Mapping[str, Any] | None) -> None:
        problem = _problem(answer)
        if self._is_deferred(problem):
            return
        entry.report = None
        if problem is None:
            report.settle()
        elif problem.status in (404, 409):
            report.settle(LeaseLost(str(problem)))
            if entry.result is None:
                self._lose(entry, problem)
        else:
            report.settle(problem)
            self._report_refused(entry, problem)

    def _report_refused(self, entry: Entry, problem: ProblemError) -> None:
        """The next report says so in the task's log."""
        log.warning("task %s epoch %d: progress, checkpoint or log lines were refused: %s", *entry.key, problem)
        entry.journal.log(f"progress, checkpoint or log lines were refused: {problem}", "error")

    def _result_answered(self, entry: Entry, answer: Mapping[str, Any] | None) -> None:
        problem = _problem(answer)
        if problem is not None:
            if self._is_deferred(problem):
                return
            if problem.status in (400, 413, 422):
                self._result_refused(entry, problem)
                return
            self._counts.refused += 1
            log.warning("task %s epoch %d: its result was refused: %s", *entry.key, problem)
        if entry.delivered is not None:
            entry.delivered()
        self._outbox.drop(entry)
        self._lease.finish(entry.key)

    def _result_refused(self, entry: Entry, problem: ProblemError) -> None:
        """No server accepts what the function returned: the attempt fails with that reason."""
        refused = entry.result is not None and entry.result["status"] == "failed"
        log.warning("task %s epoch %d: its result cannot be stored: %s", *entry.key, problem)
        if refused:  # Nor the failure: the attempt ends by its lease.
            self._outbox.drop(entry)
            self._lease.lose(entry.key)
            return
        wire = {"task_id": entry.key[0], "epoch": entry.key[1], **failure(problem.code, str(problem), retryable=False)}
        entry.result, entry.size = wire, 0

    def _is_deferred(self, problem: ProblemError | None) -> bool:
        """Whether the item is to be sent again, after a pause."""
        if problem is None or problem.status not in RETRY_STATUSES:
            return False
        self._deferred = True
        return True

    def _lose(self, entry: Entry, problem: ProblemError) -> None:
        self._on_lost(entry, problem.detail)


def _problem(answer: Mapping[str, Any] | None) -> ProblemError | None:
    """Why an item was refused; None for one that was accepted."""
    if answer is None or answer.get("accepted"):
        return None
    document = answer.get("problem") or answer
    return problem_error(int(document.get("status") or 409), document)
