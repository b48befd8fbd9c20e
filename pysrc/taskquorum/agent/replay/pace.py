"""Detects when a task function has finished reacting to a step's outcome, so that the next outcome can be delivered."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from typing import Final

from taskquorum.agent.replay.branches import QUIET_TURNS, Blocked, Branch
from taskquorum.agent.replay.call import THREAD
from taskquorum.agent.replay.host import Function
from taskquorum.agent.replay.ledger import Ledger, Life, Phase
from taskquorum.agent.runtime.callers import EngineFuture, StreamFuture, call_on, replies
from taskquorum.agent.runtime.timers import Timer

TURNS_MAX: Final = 200
"""Maximum number of event loop iterations to wait for a task function to become idle before delivering the next outcome."""


class Pace:
    """Watches the branches of a task function, and calls `advance` whenever all of them are idle."""

    def __init__(
        self, ledger: Ledger, state: Function, advance: Callable[[], float | None], end: Callable[[Exception], None]
    ) -> None:
        """`advance` returns 0 if it has woken the task function, or else the seconds until it should be called again."""
        self.activity = 0
        """A counter that increases whenever a branch runs or a call changes state."""
        self.is_woken = False
        """True if a timer or I/O has woken one of the task's coroutines since the last outcome, while other work was in progress.

        The order of the task's next calls then depends on timing.
        """
        self.has_expired = False
        """True if `expire_timeout` has fired an asyncio timeout early, and no call's outcome has been delivered since."""
        self._ledger = ledger
        self._state = state
        self._advance = advance
        self._end = end
        self.is_settling = False
        self._quiet = self._turns = self._seen = 0
        self._timer: asyncio.TimerHandle | None = None
        self._blocked: tuple[int, list[tuple[Branch, Blocked]]] = (-1, [])
        self._context = contextvars.Context()

    def on_branch_run(self, branch: Branch) -> None:
        ledger = self._ledger
        if branch.home is not None and branch.home.counts is None:
            return
        self.activity += 1
        if self._state.is_kept:
            call_on(ledger.loop, self._state.evict)
        elif not self.is_settling:
            if branch.step is None and branch.awaits is not None and not isinstance(branch.awaits, EngineFuture):
                self._state.has_done_io |= branch.awaits not in replies
                branch.idle_in = asyncio.current_task()
                self.is_woken |= bool(ledger.pending) or self._state.branches.outside_steps > 1
            if ledger.pending and not self._reads_live_stream(branch):
                self.wake()

    def _reads_live_stream(self, branch: Branch) -> bool:
        """Such a wake-up leaves nothing to decide: no record is due, and a task with a running step is not suspended."""
        ledger = self._ledger
        return type(branch.awaits) is StreamFuture and ledger.phase is not Phase.REPLAYING and ledger.is_working

    def wake(self) -> None:
        """Schedules `advance` to be called as soon as the task function is idle."""
        ledger = self._ledger
        self.activity += 1
        if not self.is_settling and ledger.life is Life.ACTIVE:
            self.is_settling = True
            self._quiet = 0
            self._turns = 0
            ledger.loop.call_soon(self._turn, context=self._context)

    def wake_after_resuming(self, future: asyncio.Future[None]) -> bool:
        """Arranges for `wake` to be called once the task function has resumed from `future` and is waiting again.

        Returns False, and does nothing, if the task function is not waiting for `future`.
        """
        root = next(iter(self._state.branches.live), None)
        if root is None or root.awaits is not future or future.done():
            return False
        root.then = self.wake
        return True

    def keep_running(self) -> None:
        """Cancels the `wake` that `wake_after_resuming` has scheduled, because the function's next step can start immediately."""
        if (branch := self._state.branches.running) is not None:
            branch.then = None

    def _turn(self) -> None:
        ledger = self._ledger
        self._quiet = self._quiet + 1 if self._seen == self.activity else 0
        self._seen = self.activity
        self._turns += 1
        if self._quiet < QUIET_TURNS and self._turns < TURNS_MAX and not self._is_plainly_quiet():
            ledger.loop.call_soon(self._turn, context=self._context)
            return
        self._state.branches.has_ended_one = False
        if self._timer is not None:
            self._timer.cancel()
        try:
            pause_s = None if ledger.life is not Life.ACTIVE or self._state.is_kept else self._advance()
        except Exception as error:  # noqa: BLE001 — a fault here must end the attempt instead of hanging it.
            self._end(error)
            pause_s = None
        self.is_settling = False
        if pause_s == 0:
            self.wake()
        elif pause_s is not None and pause_s != float("inf"):
            self._timer = ledger.loop.call_later(max(pause_s, 0.001), self.wake, context=self._context)

    def _is_plainly_quiet(self) -> bool:
        """Returns whether the function's only branch is waiting for a durable call, so that no further loop iterations are
        needed.
        """
        branches = self._state.branches
        if branches.has_ended_one or branches.outside_steps > 1:
            return False
        for call in self._ledger.running:
            if call.counts is not None:
                return False
        for branch in branches.live:
            if branch.home is None:
                return branch.awaits_engine
        return True

    def blocked_branches(self) -> list[tuple[Branch, Blocked]]:
        """Returns the branches that could continue without a journal outcome, each with what it is waiting for."""
        if self._blocked[0] != self.activity:
            branches = [one for one in self._state.branches.live if not one.is_ignored and (one.step is None or one.step.inner)]
            self._blocked = self.activity, [(branch, branch.blocked()) for branch in branches]
        return self._blocked[1]

    def may_move_by_itself(self) -> bool:
        if self._ledger.is_working or any(call.branch == THREAD for call in self._ledger.pending):
            return True
        return any(blocked.patience_s or blocked.expires_at for _, blocked in self.blocked_branches())

    def only_timeout(self) -> Timer | None:
        """Returns the earliest asyncio timeout of the task function, or None if it has none.

        Also returns None if the function could be woken by anything other than a timeout or the outcome of a durable call.
        """
        blocked = [one for _, one in self.blocked_branches()]
        if self._ledger.is_working or any(one.patience_s for one in blocked):
            return None
        return min((one.timeout for one in blocked if one.timeout is not None), key=lambda timer: timer.when, default=None)

    def expire_timeout(self, timeout: Timer) -> None:
        """Fires a timeout now, because its time has passed while the task was suspended."""
        self.has_expired = self.is_woken = True
        timeout.expire()
        self.wake()

    def ignore_background_branches(self) -> None:
        for branch, blocked in self.blocked_branches():
            branch.is_ignored |= blocked.patience_s > 0
        self.activity += 1

    def has_branch(self, path: str) -> bool:
        return any(branch.lineage.path == path for branch in self._state.branches.live)
