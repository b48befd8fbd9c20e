"""Locks for programs: held for the length of a `with` block, renewed in the background, noticed when they are lost.

What always holds: of those in this process who are one owner to the cluster (a `Lock` used by several threads, two with one
`owner=`, two of one task's attempt) one at a time is inside, or such as share it; the lock is released when the last of them
leaves. A process that hangs notices nothing: what it writes must carry the token (`taskquorum.Fence`, docs/locks.md).
"""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Self

from taskquorum.client.lock_hold import Hold as Hold
from taskquorum.client.lock_hold import LockLost as LockLost
from taskquorum.client.lock_hold import finish
from taskquorum.client.lock_hold import new_owner as new_owner
from taskquorum.common.lease import lease_clock
from taskquorum.errors import ConflictError

Run = Callable[[Coroutine[Any, Any, Any]], Any]

_LOCAL_LOCKS: weakref.WeakValueDictionary[tuple[Any, ...], LocalLock] = weakref.WeakValueDictionary()
"""Of owners that have a name: their locks are one lock, however many objects stand for it."""


class LocalLock:
    """One owner and one lock inside this process: threads and tasks that are one owner to the cluster take turns here."""

    def __init__(self) -> None:
        self.place = _place()
        self.hold: Hold | None = None
        self._gate = asyncio.Lock()
        """Held for the whole block, or while a shared lock is acquired or released."""
        self._inside = 0
        self._caller: object = None

    async def enter(self, hold: Hold, caller: object) -> Hold:
        """Acquires the lock, or joins a hold that `caller` (a thread or task) already has. Raises ConflictError and LockLost."""
        hold.began = lease_clock()
        if self.hold is not None and not self.hold.shared and self._caller == caller:
            return self._join(self.hold)
        await self._wait(hold.timeout_s)
        try:
            if self.hold is None:
                await hold.acquire()
                self.hold, self._caller, self._inside = hold, caller, 1
            elif hold.shared:
                self._join(self.hold)
            else:
                raise ConflictError("the owner shares the lock: it must release it first", code="exists")
            return self.hold
        except BaseException:
            if not hold.shared:
                self._gate.release()
            raise
        finally:
            if hold.shared:
                self._gate.release()

    def _join(self, hold: Hold) -> Hold:
        if hold.lost:
            raise LockLost(f"the lock {hold.name!r} with token {hold.token} was lost: it is free again when this block ends")
        self._inside += 1
        return hold

    async def _wait(self, timeout_s: float | None) -> None:
        try:
            if timeout_s == 0 and self._gate.locked():
                raise TimeoutError
            async with asyncio.timeout(timeout_s or None):
                await self._gate.acquire()
        except TimeoutError as error:
            raise ConflictError("another thread or task of this program has the lock", code="lock_held") from error

    async def leave(self) -> None:
        """Releases the lock with the last block inside. Raises LockLost when it had ended before."""
        hold = self.hold
        assert hold is not None, "left more often than entered"
        if hold.shared:
            await self._gate.acquire()
        self._inside -= 1
        try:
            if not self._inside:
                self.hold = None
                await hold.release()
        finally:
            if hold.shared or not self._inside:
                self._gate.release()


def _place() -> tuple[int, asyncio.AbstractEventLoop]:
    """Process and loop: a child process after a fork is another owner."""
    return os.getpid(), asyncio.get_running_loop()


def _local(hold: Hold) -> LocalLock:
    if hold.owner is None:
        return LocalLock()
    pid, loop = _place()
    return _LOCAL_LOCKS.setdefault((pid, id(loop), id(hold.link), hold.tenant, hold.name, hold.owner), LocalLock())


class _Block:
    """An `async with` block: interrupted as `asyncio.timeout` does it when the lock is lost."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.depth = 0
        self._task = task
        self._cancelling = task.cancelling()
        self._interrupted = False

    def interrupt(self) -> None:
        self._interrupted = True
        self._task.cancel()

    def end(self) -> bool:
        """Whether a cancellation was ours alone: it becomes LockLost, any other goes on."""
        return self._interrupted and self._task.uncancel() <= self._cancelling


class Lock:
    """A lock for a block: `with` in plain functions, `async with` in async ones.

    It can be kept and used by many threads or tasks: each waits its turn. The one that is inside may enter again, and has the
    lock until the end of its outermost block. An `async with` block is interrupted by LockLost as soon as the lock is lost; a
    plain one raises it from `check()` and at its end.
    """

    def __init__(self, hold: Hold, run: Run | None = None) -> None:
        """`run` runs a coroutine on the hold's event loop from another thread."""
        self._own = self._hold = hold
        self._run = run
        self._local: LocalLock | None = None
        self._blocks: dict[asyncio.Task[Any], _Block] = {}
        self._callback: Callable[[], None] | None = None

    def bind(self, run: Run) -> Self:
        """Makes it usable in plain functions too; `run` as above (the client calls this)."""
        self._run = run
        return self

    @property
    def name(self) -> str:
        return self._hold.name

    @property
    def token(self) -> int:
        """Larger than that of every holder before: pass it to whatever the block writes to."""
        return self._hold.token

    @property
    def remaining_s(self) -> float:
        """How long it is held at least, if no renewal comes through any more; 0 when it is not held."""
        return self._hold.remaining_s

    def check(self) -> None:
        """Raises LockLost when the lock is not known to be held. Call it before each effect on the outside world."""
        if self._hold.lost:
            raise LockLost(f"the lock {self.name!r} with token {self.token} is no longer ours")

    def when_lost(self, function: Callable[[], None]) -> None:
        """Calls the function if the lock is lost inside the block: on a thread of its own, or on the loop of an async block."""
        self._callback = function

    def _lost(self) -> None:
        if self._callback is not None and self._blocks:
            self._callback()
        elif self._callback is not None:
            # On the client's own thread it could not use the client.
            threading.Thread(target=self._callback, name="taskquorum-lock-lost", daemon=True).start()
        for block in self._blocks.values():
            block.interrupt()

    async def _enter(self, caller: object, entered: list[LocalLock]) -> None:
        """Adds its local lock to `entered` once it is inside."""
        if self._local is None or self._local.place != _place():
            self._local = _local(self._own)
        self._hold = await self._local.enter(self._own, caller)
        self._hold.on_lost.add(self._lost)
        entered.append(self._local)

    async def _leave(self) -> None:
        if self._local is not None:
            await finish(self._own.link, self._local.leave())

    async def _undo_enter(self, entered: list[LocalLock]) -> None:
        if entered:
            await self._leave()

    def __enter__(self) -> Self:
        if self._run is None:
            raise RuntimeError("use `async with` here")
        entered: list[LocalLock] = []
        try:
            self._run(self._enter(threading.get_ident(), entered))
        except Exception:
            raise
        except BaseException:  # Ctrl-C: the lock may have come at the same moment.
            self._run(self._undo_enter(entered))
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        assert self._run is not None
        try:
            self._run(self._leave())
        except LockLost:
            if error is None:
                raise

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        await self._enter(task, [])
        self._blocks.setdefault(task, _Block(task)).depth += 1
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        task = asyncio.current_task()
        if task not in self._blocks:
            task = next(iter(self._blocks))  # A test's fixture may end in another task than it began in.
        assert task is not None
        block = self._blocks[task]
        block.depth -= 1
        if not block.depth:
            del self._blocks[task]
        ours = not block.depth and block.end()
        try:
            await self._leave()
        except LockLost as lost:
            if error is None or (ours and isinstance(error, asyncio.CancelledError)):
                raise lost from error
        except asyncio.CancelledError as cancelled:
            if not ours:
                raise
            raise LockLost(f"the lock {self.name!r} with token {self.token} was lost") from cancelled
