"""Detects when a task function has finished reacting to a step's outcome, so that the next outcome can be delivered."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from taskquorum.agent.replay.call import THREAD
from taskquorum.agent.runtime.branches import QUIET_TURNS, Blocked, Branch
from taskquorum.agent.runtime.callers import EngineFuture, call_on, replies

if TYPE_CHECKING:
    from taskquorum.agent.replay.engine import Replay

TURNS_MAX: Final = 200
"""Maximum number of event loop iterations to wait for a task function to become idle before delivering the next outcome."""


class Pace:
    """Watches the branches of a task function, and calls `advance` whenever all of them are idle."""

    def __init__(self, replay: Replay, advance: Callable[[], float | None]) -> None:
        """`advance` returns 0 if it has woken the task function, or else the seconds until it should be called again."""
        self.activity = 0
        """A counter that increases whenever a branch runs or a call changes state."""
        self.is_woken = False
        """True if a timer or I/O has woken one of the task's coroutines since the last outcome, while other work was in progress.

        The order of the task's next calls then depends on timing.
        """
        self._replay, self._advance = replay, advance
        self.is_settling = False
        self._quiet = self._turns = self._seen = 0
        self._timer: asyncio.TimerHandle | None = None
        self._blocked: tuple[int, list[tuple[Branch, Blocked]]] = (-1, [])
        self._context = contextvars.Context()

    def on_branch_run(self, branch: Branch) -> None:
        replay = self._replay
        if branch.home is not None and branch.home.counts is None:
            return
        self.activity += 1
        if replay.state.is_kept:
            call_on(replay.loop, replay.state.evict)
        elif not self.is_settling:
            if branch.step is None and branch.awaits is not None and not isinstance(branch.awaits, EngineFuture):
                replay.state.has_done_io |= branch.awaits not in replies
                branch.idle_in = asyncio.current_task()
                self.is_woken |= bool(replay.pending) or replay.state.branches.outside_steps > 1
            if replay.pending:
                self.wake()

    def wake(self) -> None:
        """Schedules `advance` to be called as soon as the task function is idle."""
        replay = self._replay
        self.activity += 1
        if not self.is_settling and replay.ending is None and not replay.is_closed:
            self.is_settling, self._quiet, self._turns = True, 0, 0
            replay.loop.call_soon(self._turn, context=self._context)

    def _turn(self) -> None:
        replay = self._replay
        self._quiet, self._seen = self._quiet + 1 if self._seen == self.activity else 0, self.activity
        self._turns += 1
        if self._quiet < QUIET_TURNS and self._turns < TURNS_MAX and not self._is_plainly_quiet():
            replay.loop.call_soon(self._turn, context=self._context)
            return
        replay.state.branches.has_ended_one = False
        if self._timer is not None:
            self._timer.cancel()
        try:
            pause_s = None if replay.ending is not None or replay.is_closed or replay.state.is_kept else self._advance()
        except Exception as error:  # noqa: BLE001 — a fault here must end the attempt instead of hanging it.
            replay.end(error)
            pause_s = None
        self.is_settling = False
        if pause_s == 0:
            self.wake()
        elif pause_s is not None and pause_s != float("inf"):
            self._timer = replay.loop.call_later(max(pause_s, 0.001), self.wake, context=self._context)

    def _is_plainly_quiet(self) -> bool:
        """Returns whether the function's only branch is waiting for a durable call, so that no further loop iterations are
        needed.
        """
        branches = self._replay.state.branches
        if branches.has_ended_one or branches.outside_steps > 1:
            return False
        for call in self._replay.running:
            if call.counts is not None:
                return False
        for branch in branches.live:
            if branch.home is None:
                return branch.awaits_engine
        return True

    def blocked_branches(self) -> list[tuple[Branch, Blocked]]:
        """Returns the branches that could continue without a journal outcome, each with what it is waiting for."""
        if self._blocked[0] != self.activity:
            branches = [
                one for one in self._replay.state.branches.live if not one.is_ignored and (one.step is None or one.step.inner)
            ]
            self._blocked = self.activity, [(branch, branch.blocked()) for branch in branches]
        return self._blocked[1]

    def may_move_by_itself(self) -> bool:
        if self._replay.is_working or any(call.branch == THREAD for call in self._replay.pending):
            return True
        return any(blocked.patience_s or blocked.expires_at for _, blocked in self.blocked_branches())

    def ignore_background_branches(self) -> None:
        for branch, blocked in self.blocked_branches():
            branch.is_ignored |= blocked.patience_s > 0
        self.activity += 1

    def has_branch(self, path: str) -> bool:
        return any(branch.lineage.path == path for branch in self._replay.state.branches.live)
