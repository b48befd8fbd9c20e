"""Sends the contents of the outbox to the cluster and handles the response to each item.

A single result is sent immediately. Results that arrive while requests are in flight are batched into the next request (see
`overlap.py`), and requests start at least `SPACING_S` apart. An agent that runs thousands of short tasks per second therefore
needs few requests. An agent that reports one attempt at a time has nothing to batch, so it does not wait.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import aiohttp
import orjson

from taskquorum.agent.attempt.outbox import (
    Answers,
    Batch,
    Outbox,
    OutboxItem,
)
from taskquorum.agent.attempt.session_changes import shrink_update
from taskquorum.agent.bidding import Bidding
from taskquorum.agent.config import Counts
from taskquorum.agent.exceptions import LeaseLost
from taskquorum.agent.runner.outcome import failure
from taskquorum.agent.runtime.overlap import Overlap
from taskquorum.agent.worker.channel import ends_registration
from taskquorum.client.body_limits import is_too_large_for_proxy, shrink
from taskquorum.client.transport import backoff_s, may_repeat
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.lease import Key, Lease, lease_clock
from taskquorum.common.offloading import BlobAccess
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX
from taskquorum.errors import ProblemError, ServerUnreachableError, StorageFullError, problem_error

SPACING_S = 0.002
PROGRESS_INTERVAL_S = 0.2
"""Seconds for which progress and log lines are collected before they are sent. Checkpoints and results are sent immediately."""
BIDS_MAX = 200
RETRY_STATUSES = (429, 502, 503, 504)
"""HTTP statuses after which a report request is resent unchanged.

507 (disk full) is not included. A node with a full disk rejects checkpoints but still accepts results, and retrying a checkpoint
would hold up the results behind it.
"""

log = logging.getLogger("taskquorum.agent")


class Channel(Protocol):
    """Delivers reports to a server."""

    async def report(self, batch: Batch) -> Answers:
        """Sends a batch and returns the response to each item.

        Raises ProblemError if the whole request was rejected, and aiohttp.ClientError, OSError or TimeoutError if there was no
        response.
        """


class Reporter:
    """Sends reports for one registration."""

    def __init__(
        self,
        outbox: Outbox,
        lease: Lease,
        bidding: Bidding,
        counts: Counts,
        *,
        blobs: Callable[[str], BlobAccess],
        on_settled: Callable[[], None],
        on_lost: Callable[[OutboxItem, str], None],
        on_rejected: Callable[[Key], None],
        on_unregistered: Callable[[ProblemError], None],
    ) -> None:
        """Creates the reporter. `blobs` gives access to a tenant's blobs.

        `on_settled` is called after each request. `on_lost` is called for an attempt that another attempt has replaced.
        `on_rejected` is called for an attempt whose result came too late. `on_unregistered` is called for a response that ends
        the registration or rejects the agent.
        """
        self._blobs = blobs
        self._on_rejected = on_rejected
        self.channel: Channel | None = None
        self._outbox = outbox
        self._lease = lease
        self._bidding = bidding
        self._counts = counts
        self._on_settled = on_settled
        self._on_lost = on_lost
        self._on_unregistered = on_unregistered
        self._loop = asyncio.get_running_loop()
        self._in_flight: dict[asyncio.Task[bool], Batch] = {}
        self._overlap = Overlap()
        self._began_at = 0.0
        self._is_batching = False
        """True if the latest request carried more than one attempt."""
        self._failures = 0
        self._deferred = False
        self._timer: asyncio.TimerHandle | None = None
        self._can_wait = False
        """True if the timer was set only for items that are not urgent."""

    def wake(self) -> None:
        """Schedules a request as soon as possible, for urgent items."""
        if self._timer is None or self._can_wait:
            self._wake_in(0.0)

    def wake_later(self) -> None:
        """Schedules a request within `PROGRESS_INTERVAL_S`, for items that can wait to be batched."""
        if self._timer is None:
            self._wake_in(PROGRESS_INTERVAL_S)

    def _wake_in(self, delay_s: float) -> None:
        at = self._loop.time() + delay_s
        if self._is_batching or self._in_flight:
            at = max(at, self._began_at + SPACING_S)
        if self._failures:
            at = max(at, self._began_at + backoff_s(self._failures))
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(at, self._send)
        self._can_wait = delay_s > 0

    def _send(self) -> None:
        self._timer = None
        allowed_at = self._overlap.next_request_at(len(self._in_flight), self._began_at)
        if self.channel is None or allowed_at == math.inf:
            return  # The reporter is woken again when a request finishes.
        if allowed_at > self._loop.time():
            self._timer = self._loop.call_at(allowed_at, self._send)
            self._can_wait = False
            return
        batch, lost = self._outbox.take(lease_clock())
        for entry in lost:
            self._on_lost(entry, "its lease expired")
        batch.bids = self._bidding.take(BIDS_MAX)
        if not batch:
            return
        self._began_at = self._loop.time()
        self._is_batching = len(batch.entries) > 1
        request = self._loop.create_task(self._request(self.channel, batch))
        self._in_flight[request] = batch
        request.add_done_callback(self._ended)
        if self._outbox.is_ready or self._bidding.waiting:
            self.wake()

    def _ended(self, request: asyncio.Task[bool]) -> None:
        batch = self._in_flight.pop(request)
        # The request cannot requeue its own batch, because a coroutine that is cancelled before it starts never runs.
        if request.cancelled() or request.exception() is not None or not request.result():
            self._outbox.requeue(batch)
            self._bidding.requeue(batch.bids)
        if not request.cancelled() and (error := request.exception()) is not None:
            log.error(
                "sending a report to the cluster failed unexpectedly and will be retried. If this keeps happening, please "
                "report it as a bug.",
                exc_info=error,
            )
        if self._outbox.is_ready or self._bidding.waiting:
            self._wake_in(0.0)  # A timer that was set while the request was in flight may now be later than necessary.
        self._on_settled()

    async def close(self) -> None:
        """Cancels the timer and all requests that are in flight. Nothing is sent afterwards."""
        self.channel = None  # A cancelled request requeues its batch, which wakes the reporter again.
        if self._timer is not None:
            self._timer.cancel()
        requests = list(self._in_flight)
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)

    async def _request(self, channel: Channel, batch: Batch) -> bool:
        """Sends a batch and handles the response. Returns False if the batch must be resent unchanged."""
        is_settled = False
        self._deferred = False
        began_at = self._loop.time()
        try:
            self._settle(batch, await self._report_fitted(channel, batch))
            if batch.results and not self._deferred:
                self._overlap.note_response(self._loop.time() - began_at)
            is_settled = True
        except ProblemError as problem:
            is_settled = self._refused(batch, problem)
        except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
            log.warning("the server did not respond to a report (%s); retrying on the next server", error or type(error).__name__)
        finally:
            self._failures = 0 if is_settled and not self._deferred else self._failures + 1
        return is_settled

    async def _report_fitted(self, channel: Channel, batch: Batch) -> Answers:
        """Sends the batch. If a proxy rejects a single attempt's report as too large, shrinks the report and retries."""
        for entry, report in batch.reports:
            while len(report.checkpoint or b"") > PAYLOAD_BYTES_MAX and await self._shrink(entry):
                continue
        while True:
            try:
                return await channel.report(batch)
            except ProblemError as problem:
                if not is_too_large_for_proxy(problem) or len(batch.entries) != 1 or not await self._shrink(batch.entries[0]):
                    raise

    async def _shrink(self, entry: OutboxItem) -> bool:
        """Makes an attempt's report smaller, and returns False if that is not possible.

        Depending on which part is largest, it drops half of the log lines, or moves the checkpoint, the result or a turn's
        items into blobs.
        """
        report = entry.report
        result = entry.result
        values: dict[str, Any] = {"result": result["result"]} if result is not None and "result" in result else {}
        if report is not None:
            checkpoint_bytes = len(report.checkpoint or b"")
            if len(report.log) > 1 and report.size - checkpoint_bytes > max(entry.size, checkpoint_bytes):
                report.drop_older_half_of_log()
                return True
            if report.checkpoint is not None:
                values["checkpoint"] = orjson.Fragment(report.checkpoint)
        try:
            if result is not None and "session" in result and await self._shrink_update(entry, result):
                return True
            smaller = await shrink(self._blobs(entry.tenant), values)
        except TooLargeError:  # The cluster runs a release that does not support blobs.
            return False
        except StorageFullError as error:
            raise ServerUnreachableError(
                f"the cluster has no free space for a blob, so the report will be retried: {error}"
            ) from error
        if smaller is None:
            return False
        if result is not None and "result" in smaller:
            result["result"] = smaller["result"]
            entry.size = len(orjson.dumps(smaller["result"]))
        if report is not None and "checkpoint" in smaller:
            report.checkpoint = orjson.dumps(smaller["checkpoint"])
        return True

    async def _shrink_update(self, entry: OutboxItem, result: dict[str, Any]) -> bool:
        if smaller := await shrink_update(self._blobs(entry.tenant), orjson.dumps(result["session"])):
            result["session"] = orjson.Fragment(smaller)
        return smaller is not None

    def _refused(self, batch: Batch, problem: ProblemError) -> bool:
        """Handles the rejection of a whole request. Returns False if the caller should resend the batch unchanged."""
        if ends_registration(problem):
            self._on_unregistered(problem)
            return False
        is_outage = not problem.is_from_node and (problem.status == 404 or may_repeat(problem, safe=True))
        if is_outage or problem.status in RETRY_STATUSES:
            return False
        if len(batch.entries) > 1 or (batch.entries and batch.bids):
            # Split the batch, so that one invalid item does not delay the others or cause them to be lost.
            is_reduced = is_too_large_for_proxy(problem) and self._outbox.reduce_batches()
            self._outbox.requeue(batch, separately=not is_reduced)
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
            entry.settle_start()
        if batch.bids:
            log.warning("the cluster rejected the agent's bids: %s", problem)
        self._outbox.complete(batch)
        return True

    def _settle(self, batch: Batch, answers: Answers) -> None:
        for at, entry in enumerate(batch.begun):
            self._begin_answered(entry, None if answers.begun is None else answers.begun[at])
        for at, (entry, report) in enumerate(batch.reports):
            self._report_answered(entry, report, None if answers.reports is None else answers.reports[at])
        self._results_answered(batch.results, answers.results)
        self._outbox.complete(batch)

    def _begin_answered(self, entry: OutboxItem, answer: Mapping[str, Any] | None) -> None:
        problem = _problem(answer)
        if self._is_deferred(problem):
            return
        if problem is not None and entry.result is None:  # A result may have overtaken the start, and has its own response.
            self._lose(entry, problem)
        entry.settle_start()

    def _report_answered(self, entry: OutboxItem, report: Any, answer: Mapping[str, Any] | None) -> None:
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

    def _report_refused(self, entry: OutboxItem, problem: ProblemError) -> None:
        """Logs that a report was rejected, both in the agent's log and in the task's log."""
        log.warning("the cluster rejected the progress, checkpoint or log lines of task %s (epoch %d): %s", *entry.key, problem)
        entry.progress.log(f"the cluster rejected the task's progress, checkpoint or log lines: {problem}", "error")

    def _results_answered(self, entries: Sequence[OutboxItem], answers: Sequence[Mapping[str, Any]] | None) -> None:
        finished = []
        try:
            for at, entry in enumerate(entries):
                problem = None if answers is None else _problem(answers[at])
                if problem is None or self._handle_rejection(entry, problem):
                    if entry.delivered is not None:
                        entry.delivered()
                    self._outbox.drop(entry)
                    finished.append(entry.key)
        finally:
            self._lease.finish(*finished)

    def _handle_rejection(self, entry: OutboxItem, problem: ProblemError) -> bool:
        """Handles the rejection of a result. Returns False if the result will be sent again, or was replaced with a failure."""
        if self._is_deferred(problem):
            return False
        if problem.status in (400, 413, 422):
            self._result_refused(entry, problem)
            return False
        self._counts.refused += 1
        self._on_rejected(entry.key)
        log.warning("the cluster rejected the result of task %s (epoch %d): %s", *entry.key, problem)
        return True

    def _result_refused(self, entry: OutboxItem, problem: ProblemError) -> None:
        """Replaces a result that the cluster cannot store with a failure that gives the reason."""
        refused = entry.result is not None and entry.result["status"] == "failed"
        log.warning("the cluster cannot store the result of task %s (epoch %d): %s", *entry.key, problem)
        if refused:  # Even the failure was rejected, so drop the attempt and let its lease expire.
            self._outbox.drop(entry)
            self._lease.lose(entry.key)
            return
        wire = {"task_id": entry.key[0], "epoch": entry.key[1], **failure(problem.code, str(problem), retryable=False)}
        entry.result = wire
        entry.size = 0

    def _is_deferred(self, problem: ProblemError | None) -> bool:
        """Returns whether the item's error is temporary. Such an item is resent after a delay."""
        if problem is None or problem.status not in RETRY_STATUSES:
            return False
        self._deferred = True
        return True

    def _lose(self, entry: OutboxItem, problem: ProblemError) -> None:
        self._on_lost(entry, problem.detail)


def _problem(answer: Mapping[str, Any] | None) -> ProblemError | None:
    """Returns the error with which an item was rejected, or None if it was accepted."""
    if answer is None or answer.get("accepted"):
        return None
    document = answer.get("problem") or answer
    return problem_error(int(document.get("status") or 409), document)
