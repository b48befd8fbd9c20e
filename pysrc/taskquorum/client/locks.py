"""The `Lock` context manager, which holds a distributed lock during a `with` block and detects when it is lost.

Several threads or tasks in one process can be the same owner to the cluster: they share a `Lock`, pass the same `owner=`, or
belong to the same attempt. They enter one at a time unless the lock is shared, and the lock is released when the last one leaves.

A hanging process cannot notice that it has lost a lock, so its writes must carry the fencing token (`taskquorum.Fence`,
docs/guides/locks.md).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Self

from taskquorum.client import lock_hold
from taskquorum.client.lock_hold import Hold as Hold
from taskquorum.client.lock_hold import LockLost as LockLost
from taskquorum.client.lock_hold import finish
from taskquorum.client.lock_hold import new_owner as new_owner
from taskquorum.client.lock_nesting import Caller, EnterMethod, Gate, OpenBlocks, enclosing_blocks, note_acquired
from taskquorum.common.lease import lease_clock
from taskquorum.errors import ConflictError

Run = Callable[[Coroutine[Any, Any, Any]], Any]

_LOCAL_LOCKS: weakref.WeakValueDictionary[tuple[Any, ...], LocalLock] = weakref.WeakValueDictionary()
"""The in-process mutex for each combination of owner and lock name, shared by all `Lock` objects with that combination."""


class LocalLock:
    """Serializes the threads and tasks in this process that the cluster sees as the same owner of a lock."""

    def __init__(self) -> None:
        self.place = _place()
        self.hold: Hold | None = None
        self.gate = Gate()
        """An exclusive holder keeps this mutex for its whole `with` block. A shared holder takes it only to acquire or release.
        """
        self._inside = 0
        self._caller: object = None

    async def enter(self, hold: Hold, caller: Caller) -> Hold:
        """Acquires the lock, or re-enters it if `caller` (a thread or task) already holds it.

        Raises ConflictError or LockLost.
        """
        hold.began = lease_clock()
        if self.hold is not None and not self.hold.shared and self._caller == caller.identity:
            return self._join(self.hold)
        # A wait with a timeout ends by itself, so it cannot be part of a deadlock.
        blocks = caller.blocks if hold.timeout_s is None else ()
        with self.gate.awaited_inside(blocks) as is_in_cycle:
            await self._wait_unless_deadlocked(hold, is_in_cycle)
        try:
            if self.hold is None:
                hold.nest_in(block.hold for block in blocks)
                await hold.acquire()
                self.hold = hold
                self._caller = caller.identity
                self._inside = 1
            elif hold.shared:
                self._join(self.hold)
            else:
                raise ConflictError(
                    "this owner already holds the lock in shared mode. Release it before acquiring it exclusively", code="exists"
                )
            return self.hold
        except BaseException:
            if not hold.shared:
                self.gate.release()
            raise
        finally:
            if hold.shared:
                self.gate.release()

    def _join(self, hold: Hold) -> Hold:
        if hold.lost:
            raise LockLost(
                f"the lock {hold.name!r} with token {hold.token} was lost. Exit the enclosing `with` block that holds it "
                "before acquiring it again"
            )
        self._inside += 1
        return hold

    async def _wait_unless_deadlocked(self, hold: Hold, is_in_cycle: Callable[[], bool]) -> None:
        if is_in_cycle():
            with contextlib.suppress(ConflictError):
                return await self._wait(lock_hold.DEADLOCK_AFTER_S)
            if is_in_cycle():
                raise ConflictError(
                    f"waiting for the lock {hold.name!r} would cause a deadlock, because its holder in this process is waiting "
                    "for a lock that the caller holds. Acquire locks in the same order everywhere",
                    code="deadlock",
                )
        await self._wait(hold.timeout_s)

    async def _wait(self, timeout_s: float | None) -> None:
        try:
            if timeout_s == 0 and self.gate.locked():
                raise TimeoutError
            async with asyncio.timeout(timeout_s or None):
                await self.gate.acquire()
        except TimeoutError as error:
            raise ConflictError(
                "another thread or task in this process holds the lock. Try again later, or use a longer timeout_s",
                code="lock_held",
            ) from error

    async def leave(self) -> None:
        """Leaves a block, and releases the lock if it was the last one. Raises LockLost if the lock had already expired."""
        hold = self.hold
        assert hold is not None, "bug: the lock was left more often than it was entered"
        if hold.shared:
            await self.gate.acquire()
        self._inside -= 1
        try:
            if not self._inside:
                self.hold = None
                await hold.release()
        finally:
            if hold.shared or not self._inside:
                self.gate.release()


def _place() -> tuple[int, asyncio.AbstractEventLoop]:
    """Returns the current process id and event loop. A forked child must not share its parent's local locks."""
    return os.getpid(), asyncio.get_running_loop()


def _local(hold: Hold) -> LocalLock:
    if hold.owner is None:
        return LocalLock()
    pid, loop = _place()
    return _LOCAL_LOCKS.setdefault((pid, id(loop), id(hold.link), hold.tenant, hold.name, hold.owner), LocalLock())


class _Block:
    """Tracks an `async with` block, and cancels its task when the lock is lost, in the same way as `asyncio.timeout`."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.depth = 0
        self._task = task
        self._cancelling = task.cancelling()
        self._interrupted = False

    def interrupt(self) -> None:
        self._interrupted = True
        self._task.cancel()

    def end(self) -> bool:
        """Returns whether the task was cancelled only because the lock was lost, so that LockLost should be raised instead."""
        return self._interrupted and self._task.uncancel() <= self._cancelling


class Lock:
    """A distributed lock. Use it with `with` in synchronous code and with `async with` in async code.

    Many threads or tasks can share one `Lock`, and each waits for its turn. The lock is reentrant: its holder keeps it until the
    outermost block ends.

    If the lock is lost, an `async with` block is interrupted immediately with LockLost. A synchronous block raises LockLost from
    `check()` and at its end.
    """

    def __init__(self, hold: Hold, run: Run | None = None) -> None:
        """Wraps a hold. Programs get a lock from `client.lock` or `ctx.lock` instead of creating one."""
        self._own = self._hold = hold
        self._run = run
        self._local: LocalLock | None = None
        self._blocks: dict[asyncio.Task[Any], _Block] = {}
        self._open_blocks = OpenBlocks()
        self._callback: Callable[[], None] | None = None
        self._is_lost = False
        """True if the lock was lost during the current block."""
        self._callback_guard = threading.Lock()
        """Ensures that a callback runs only once if the lock is lost while another thread registers it."""

    def bind(self, run: Run) -> Self:
        """Enables `with` in synchronous code. `run` runs a coroutine on the lock's event loop (the client calls this)."""
        self._run = run
        return self

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._hold.name

    @property
    def token(self) -> int:
        """The fencing token, which is larger than that of any earlier holder. Send it with every write that the block makes."""
        return self._hold.token

    @property
    def remaining_s(self) -> float:
        """Seconds for which the lock stays held even if no more renewals succeed. It is 0 if the lock is not held."""
        return self._hold.remaining_s

    def check(self) -> None:
        """Raises LockLost unless the lock is known to be held. Call it before each write to an external system."""
        if self._hold.lost:
            raise LockLost(
                f"the lock {self.name!r} with token {self.token} is no longer held. Exit its `with` block, and acquire the "
                "lock again"
            )

    def when_lost(self, function: Callable[[], None]) -> None:
        """Registers a function to call if the lock is lost during the block.

        For an `async with` block, the function runs on the event loop. Otherwise it runs on a new thread. If the lock has
        already been lost during the current block, the function runs at once.
        """
        with self._callback_guard:
            self._callback = function
            is_lost = self._is_lost
        if is_lost and self._lost in self._hold.on_lost:
            self._run_callback(function)

    def _lost(self) -> None:
        with self._callback_guard:
            self._is_lost = True
            callback = self._callback
        if callback is not None:
            self._run_callback(callback)
        for block in self._blocks.values():
            block.interrupt()

    def _run_callback(self, callback: Callable[[], None]) -> None:
        if self._blocks:
            callback()
        else:
            # Run the callback on a new thread. On the client's own background thread, it would deadlock if it called the client.
            threading.Thread(target=callback, name="taskquorum-lock-lost", daemon=True).start()

    async def _enter(self, caller: object, entered: list[LocalLock]) -> None:
        """Acquires the lock, and then appends it to `entered`.

        A caller that is interrupted by Ctrl-C checks that list to find out whether it must release the lock.
        """
        assert isinstance(caller, Caller)
        if self._local is None or self._local.place != _place():
            self._local = _local(self._own)
        self._hold = await self._local.enter(self._own, caller)
        if self._lost not in self._hold.on_lost:
            self._is_lost = False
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
            raise RuntimeError("this lock belongs to async code. Use `async with` instead of `with`")
        entered: list[LocalLock] = []
        try:
            self._run(self._enter(Caller(threading.get_ident(), enclosing_blocks()), entered))
        except Exception:
            raise
        except BaseException:  # Ctrl-C may have arrived just as the lock was acquired.
            self._run(self._undo_enter(entered))
            raise
        note_acquired(self._hold)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        assert self._run is not None
        self._open_blocks.leave()
        try:
            self._run(self._leave())
        except LockLost:
            if error is None:
                raise

    async def __aenter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        await self._enter(Caller(task, enclosing_blocks()), [])
        note_acquired(self._hold)
        self._blocks.setdefault(task, _Block(task)).depth += 1
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._open_blocks.leave()
        task = asyncio.current_task()
        if task not in self._blocks:
            task = next(iter(self._blocks))  # A test fixture can exit the block in a different task than it entered it in.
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
            raise LockLost(
                f"the lock {self.name!r} with token {self.token} was lost, so the block was interrupted. Acquire the lock "
                "again to continue"
            ) from cancelled

    def _enter_statement(self) -> Self:
        Lock.__enter__(self)
        self._open_block()
        return self

    async def _aenter_statement(self) -> Self:
        await Lock.__aenter__(self)
        self._open_block()
        return self

    def _open_block(self) -> None:
        assert self._local is not None
        has_generated_owner = self._hold.owner is None
        if has_generated_owner:
            self._open_blocks.enter(self._hold, self._local.gate)

    # A lock that is entered by hand may be passed to another thread, so only a `with` statement opens a block. Statements bypass
    # `__getattribute__` ("Special method lookup" in Python's data model), whereas `lock.__enter__()` goes through it.
    if not TYPE_CHECKING:
        __enter__ = EnterMethod(by_statement=_enter_statement, by_hand=__enter__)
        __aenter__ = EnterMethod(by_statement=_aenter_statement, by_hand=__aenter__)

        def __getattribute__(self, name: str) -> Any:
            if name in ("__enter__", "__aenter__"):
                return MethodType(getattr(type(self), name), self)
            return object.__getattribute__(self, name)
