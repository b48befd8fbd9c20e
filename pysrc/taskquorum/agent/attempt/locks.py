"""Implements `ctx.lock`, whose locks stay with the task while it waits.

A wait finishes the attempt, and the next attempt replays the function from the start. The server keeps the lock in between. This
module makes the lock's block appear uninterrupted to the function:

* A lock is not released when a suspension leaves its block.
* A lock is not released while the replay passes through earlier blocks.
* If a block was interrupted nevertheless, the task fails, or gets a warning if it is replayed leniently.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from taskquorum.agent.exceptions import LeaseLost
from taskquorum.agent.replay.ledger import Life, Phase
from taskquorum.client.lock_hold import Hold
from taskquorum.client.lock_nesting import holds_any_lock
from taskquorum.client.locks import LocalLock, Lock, Run
from taskquorum.client.transport import Link
from taskquorum.common.lease import lease_clock
from taskquorum.errors import ConflictError, StaleEpochError, TaskquorumError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

ERROR_GRACE_S: Final = 2.0
"""The seconds for which a lock stays reserved after an exception has left its block.

If the exception fails the attempt within this time, the task keeps the lock for its retry.
"""
LOCKS_IN_DOUBT_MAX: Final = 8
REPLAY_CHECK_S: Final = 0.1
"""Seconds between checks for the end of the replay while a lock is reserved."""


@dataclass(eq=False)
class _Reservation:
    """A lock whose block the function has left, but which the server keeps in case the function enters the block again."""

    link: Link
    path: str
    params: Mapping[str, str]
    holder: Mapping[str, Any]

    async def release(self) -> None:
        # Ignore a failure. It means that the lock was already revoked, or that the attempt is over, which releases the lock
        # anyway.
        with contextlib.suppress(TaskquorumError):
            await self.link.call("POST", f"{self.path}/release", json=self.holder, params=self.params, safe=True)


@dataclass
class _TaskLocks:
    """The locks of one run of a task's function."""

    entered: list[_AttemptHold] = field(default_factory=list)
    """The locks whose blocks the function is currently inside, outermost first."""
    reserved: dict[tuple[str, bool], _Reservation] = field(default_factory=dict)
    """Reserved locks, keyed by name and by whether the lock is shared."""
    broken: dict[str, bool] = field(default_factory=dict)
    """For each lock acquired during a replay, True if the task did not hold it continuously since the earlier attempt."""


@dataclass
class _Visit:
    """One pass of the function through a lock's block."""

    replayed_before: int
    settled_before: int = 0
    is_over: bool = False


class _AttemptHold(Hold):
    """A lock that an attempt holds.

    Used only on the agent's event loop, except that `_AttemptLock` sets `is_caller_alone`, `gives_way` and `is_left_by_error`
    from the caller's thread.
    """

    def __init__(
        self, link: Link, state: AttemptState, name: str, body: Mapping[str, Any], tenant: str | None, timeout_s: float | None
    ) -> None:
        super().__init__(link, name, body, tenant=tenant, ttl_s=None, timeout_s=timeout_s)
        self.is_caller_alone = False
        self.gives_way = False
        self.is_left_by_error = False
        self._state = state
        self._visit = _Visit(0)
        self._block = contextlib.ExitStack()

    @property
    def _locks(self) -> _TaskLocks:
        locks: _TaskLocks = self._state.locals.setdefault(__name__, _TaskLocks())
        return locks

    @property
    def _is_carried(self) -> bool:
        """Whether the task has held the lock continuously since an earlier attempt."""
        return bool(self.grant.get("kept"))

    def follow_attempt(self) -> bool:
        """Makes the current attempt the lock's owner. Returns True if the function has resumed in a new attempt since the last
        call.
        """
        if self.owner == self._state.key:
            return False
        self.owner = self._state.key
        self._body["task_id"], self._body["epoch"] = self._state.key
        return True

    async def acquire(self) -> None:
        state = self._state
        locks = self._locks
        reservation = locks.reserved.pop((self.name, self.shared), None)
        self._block.enter_context(state.needs_replay())
        try:
            was_in_doubt = await self._note_attempt_to_take_over()
            await self._acquire_without_deadlock()
        except BaseException as error:
            self._block.close()
            if reservation is not None:
                self._reserve(reservation, 0.0)
            if isinstance(error, StaleEpochError):
                raise LeaseLost(str(error)) from error
            raise
        locks.entered.append(self)
        visit = self._visit = _Visit(state.replayed_count, state.key_reads.settled_replays)
        if was_in_doubt is not None:
            locks.broken[self.name] = was_in_doubt or not self._is_carried
        if (not self._is_carried or locks.broken.get(self.name)) and self.grant.get("keep") != "attempt":
            state.when_caught_up(lambda: self._check_unbroken(visit))
        if was_in_doubt is not None and locks.broken[self.name]:
            state.when_caught_up(self._clear_doubt)
        elif was_in_doubt is not None:
            self._clear_doubt()

    async def _note_attempt_to_take_over(self) -> bool | None:
        """Notes in the journal that a replay is about to acquire the lock, and may find that the task had lost it.

        The server keeps a task's lock through a crash. Suppose that the task has lost the lock, and this
        attempt acquires it again and then crashes. Without the note, the next attempt would find the lock still held and wrongly
        assume that it was never lost.

        Returns True if an earlier attempt has left such a note, False if this call wrote it, or None if no note is needed.
        """
        state = self._state
        if state.replay is None or state.replay.ledger.phase is not Phase.REPLAYING or self.name in self._locks.broken:
            return None
        in_doubt = state.replay.history.notes.get("locks_in_doubt", [])
        if self.name in in_doubt:
            return True
        state.replay.journal.note(locks_in_doubt=[*in_doubt, self.name][-LOCKS_IN_DOUBT_MAX:])
        await state.replay.journal.flush()
        return False

    def _clear_doubt(self) -> None:
        replay = self._state.ensure_replay()
        if replay.ledger.life is Life.ACTIVE:
            replay.journal.note(
                locks_in_doubt=[one for one in replay.history.notes.get("locks_in_doubt", ()) if one != self.name]
            )

    async def _acquire_without_deadlock(self) -> None:
        entered = self._locks.entered
        try:
            await self._request(
                yields=self.is_caller_alone and self.timeout_s is None and not entered and not self._state.costs.own
            )
        except ConflictError as error:
            carried = [hold for hold in entered if hold._is_carried]
            if error.code != "deadlock" or not carried:
                raise
            # The locks that the task kept from an earlier attempt have caused a deadlock. Release them, report that they were not
            # held continuously, and acquire them again.
            for hold in carried:
                hold._report_interruption(f"it was released to avoid a deadlock over the lock {self.name!r}")
                await hold._give_way()
            for hold in carried:
                hold.began = lease_clock()
                await hold._request(yields=False)
            await self._request(yields=False)

    async def _request(self, yields: bool) -> None:
        self._body |= {"keep": "retries", "yields": yields}
        self._body.pop("gives_way", None)
        if yields and self.gives_way:
            self._body["gives_way"] = True
        await super().acquire()

    async def _give_way(self) -> None:
        """Releases the lock even though the function is still inside its block."""
        self._stop_renewing()
        await self._release(self.link.timeout_s)

    def _check_unbroken(self, visit: _Visit) -> None:
        """Reports that the lock was not held for the whole `with` block, if steps in that block were replayed.

        Those steps ran in an earlier attempt, which then lost the lock. Called when the replay has caught up.
        """
        state = self._state
        if visit.is_over or state.replayed_count <= visit.replayed_before:
            return
        has_settled_update = state.key_reads.settled_replays > visit.settled_before
        if has_settled_update and state.ensure_replay().history.stale_rollbacks:
            state.warnings.warn(
                "lock_interrupted",
                f"a stale read has made the task repeat the end of its block of the lock {self.name!r}, but not the update "
                "before it. Another task may have held the lock in between. Move the later ctx.read out of the block.",
            )
        else:
            self._report_interruption("an earlier attempt lost it because of a crash, a failure or a release to avoid a deadlock")

    def _report_interruption(self, reason: str) -> None:
        self._state.warnings.doubt(
            "lock_interrupted",
            f"the task did not hold the lock {self.name!r} for the whole block: {reason}. Another task may have taken the "
            "lock after the block's first steps ran, so their results may be stale. Read and write in one step, or make "
            "the write conditional on the value that was read. If the interruption is harmless, submit the task with "
            "hold_while_waiting=False. To continue this task, retry it from the first step of the block.",
        )

    async def release(self) -> None:
        state = self._state
        self._locks.entered.remove(self)
        if state.is_suspending:
            # The task is only being suspended, so the server keeps the lock. Leave `_block` open so that the function is not kept
            # in memory, because the next attempt must replay the acquisition.
            self._end_locally()
            return
        self._block.close()
        self._visit.is_over = True
        keep = self.grant.get("keep", "attempt")
        outlasts_retries = keep == "retries" or bool(self.grant.get("outlasts_retries"))
        may_be_retried = outlasts_retries and self.is_left_by_error
        can_be_kept = keep == "waits" or outlasts_retries
        if not can_be_kept or self.lost or not (state.is_replaying or may_be_retried):
            await super().release()
            return
        self._end_locally()
        reservation = _Reservation(self.link, self._path, self._params, self._holder_fields())
        body = {**reservation.holder, "keep": True}
        # A failure is harmless, because the reservation is released later in any case.
        with contextlib.suppress(TaskquorumError):
            await self.link.call("POST", f"{self._path}/release", json=body, params=self._params, safe=True)
        self._reserve(reservation, ERROR_GRACE_S if may_be_retried else 0.0)

    def _reserve(self, reservation: _Reservation, at_least_s: float) -> None:
        """Schedules the release of a lock whose block the function has left.

        The lock is released once the replay is over and `at_least_s` seconds have passed, unless the function has acquired it
        again.
        """
        state = self._state
        reserved = self._locks.reserved
        name = (self.name, self.shared)
        loop = asyncio.get_running_loop()
        reserved[name] = reservation

        def release() -> None:
            # When a task is suspended, the server itself releases every lock whose block the function has left.
            if reserved.get(name) is reservation and reserved.pop(name) and not state.is_suspending:
                self.link.clean_up(reservation.release())

        def release_after_replay() -> None:
            if not state.is_replaying:
                release()
            elif reserved.get(name) is reservation:
                loop.call_later(REPLAY_CHECK_S, release_after_replay)

        def watch_replay() -> None:
            state.when_caught_up(release)
            release_after_replay()

        if at_least_s:
            loop.call_later(at_least_s, watch_replay)
        else:
            watch_replay()


class _AttemptLock(Lock):
    """The lock that `ctx.lock` returns. It notes whether its block runs without concurrent code and whether the block raised."""

    def __init__(self, hold: _AttemptHold, run: Run, state: AttemptState) -> None:
        super().__init__(hold, run)
        self._attempt_hold = hold
        self._state = state

    async def _enter(self, caller: object, entered: list[LocalLock]) -> None:
        if self._attempt_hold.follow_attempt():
            self._local = None
        await super()._enter(caller, entered)

    def _note_caller(self) -> None:
        hold = self._attempt_hold
        hold.is_caller_alone = self._state.is_alone()
        # A new attempt would restart an asyncio timeout and interrupt a client's lock, which only a deadlock justifies.
        hold.gives_way = hold.is_caller_alone and not self._state.branches.has_pending_timer() and not holds_any_lock()

    def _note_exit(self, error: BaseException | None) -> None:
        # If several blocks share this lock concurrently, `_hold` is the hold of the block that was entered first.
        if isinstance(self._hold, _AttemptHold):
            self._hold.is_left_by_error = error is not None

    def __enter__(self) -> Self:
        self._note_caller()
        return super().__enter__()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._note_exit(error)
        super().__exit__(kind, error, trace)

    async def __aenter__(self) -> Self:
        self._note_caller()
        return await super().__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._note_exit(error)
        await super().__aexit__(kind, error, trace)


def attempt_lock(
    link: Link, run: Run, state: AttemptState, name: str, body: Mapping[str, Any], tenant: str | None, timeout_s: float | None
) -> Lock:
    """Returns the lock for `ctx.lock`. `body` is the body of the acquire request, and `run` runs a coroutine on the agent's event
    loop.
    """
    return _AttemptLock(_AttemptHold(link, state, name, body, tenant, timeout_s), run, state)
