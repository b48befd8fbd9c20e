"""Checks that an attempt is still assigned to this agent. Only then may the attempt run steps and write to the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, Final

from taskquorum.agent.attempt.progress import Progress
from taskquorum.agent.exceptions import LeaseLost, LeaseSuspended, TaskFailed
from taskquorum.common.lease import Key, Lease, LeaseState, lease_clock
from taskquorum.common.protocol import DEFAULT_TENANT

LEASE_POLL_S: Final = 0.05


class Hold:
    """Tracks whether the current attempt of a running task function is still assigned to this agent."""

    lost_reason = ""
    """Why the cluster has revoked the attempt, or an empty string while it has not."""
    unconfirmed_report: Future[None] | None = None
    """Completes when the cluster has stored the latest checkpoint or the attempt's start. The next journal entry must wait for
    it. None if no such report has been sent.
    """
    confirm_start: Callable[[Key], asyncio.Future[None] | None] | None = None
    """A function that asks the cluster to confirm the attempt's start, or None once the start is confirmed.

    The cluster may have revoked the attempt before it reached the agent. The function returns a future that completes when the
    attempt is confirmed or lost, or None if that has happened already.
    """

    def __init__(self, lease: Lease) -> None:
        self.lease = lease
        self.reads: dict[str, int] = {}
        """The revisions of the keys that the run has read. The cluster rejects its writes if one of them has changed."""

    def take(self, assignment: Mapping[str, Any], progress: Progress) -> None:
        """Switches to the attempt that `assignment` describes."""
        self.key: Key = (assignment["task_id"], assignment["epoch"])
        self.tenant = str(assignment.get("tenant") or DEFAULT_TENANT)
        self.journal_revision: int = assignment.get("revision", 0)
        """A revision that is new enough for reading the journal, or 0 once the journal may have changed since the delivery."""
        self._progress = progress
        self._is_clone = "clone_of" in assignment
        self._must_report_start = "after" in assignment

    def lost_error(self) -> LeaseLost:
        return LeaseLost(
            f"this agent no longer holds task {self.key[0]} (epoch "
            f"{self.key[1]}){self.lost_reason and ': ' + self.lost_reason}. Stop working on it, because its result would "
            "be rejected."
        )

    def check_held(self) -> None:
        """Raises LeaseLost if the cluster has revoked the attempt."""
        if self.lost_reason:
            raise self.lost_error()

    def check_lease(self) -> None:
        """Raises LeaseLost if the attempt is revoked, and LeaseSuspended while the agent cannot reach the cluster."""
        self.check_held()
        held = self.lease.state(self.key, lease_clock())
        if held is LeaseState.SUSPENDED:
            raise LeaseSuspended(
                f"this agent no longer holds task {self.key[0]} (epoch {self.key[1]}) because it cannot reach the cluster. "
                "Stop working on it; the task will run again."
            )
        if held is not LeaseState.HELD:
            raise self.lost_error()

    def note_start_confirmed(self) -> None:
        """Marks the attempt's start as confirmed. Call it when the cluster has accepted any write of this attempt."""
        self.confirm_start = None

    def is_held(self) -> bool:
        """Returns True if the cluster has confirmed the attempt's start, the attempt is not revoked, and the lease is valid."""
        return self.confirm_start is None and not self.lost_reason and self.lease.is_held(self.key, lease_clock())

    async def wait_until_held(self) -> None:
        """Waits until the cluster has confirmed the attempt's start and the lease is not suspended.

        A step must not cause side effects before then, because the cluster may give the task to another agent, which would run
        and pay for the same step.
        """
        self.check_held()
        if self.confirm_start is not None:
            if (confirmed := self.confirm_start(self.key)) is not None:
                await confirmed
            self.confirm_start = None
            self._must_report_start = False
            self.check_held()
        while self.lease.state(self.key, lease_clock()) is LeaseState.SUSPENDED:
            await asyncio.sleep(LEASE_POLL_S)
            self.check_held()

    def pending_report(self) -> Future[None] | None:
        """Returns a future that must complete before the next journal entry is written, or None if there is nothing to wait for.

        The future completes when the cluster has stored the latest checkpoint, or has recorded the start of a prefetched attempt.
        """
        if self._is_clone:
            raise TaskFailed(
                "clone_has_steps",
                "this speculative copy of a slow task was stopped because the task uses steps, which only the original attempt "
                "can record. No action is needed; the original attempt continues.",
                retryable=False,
            )
        if self._must_report_start:
            self._must_report_start, self.unconfirmed_report = False, self._progress.sync()
        report = self.unconfirmed_report
        if report is not None and report.cancelled():
            report = self.unconfirmed_report = self._progress.sync()
        return None if report is None or report.done() else report
