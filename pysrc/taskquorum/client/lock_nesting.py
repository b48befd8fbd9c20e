"""Tracks the `with` blocks of locks that each thread or asyncio task is inside, for the detection of deadlocks.

A block counts only for the thread or task that entered it, and only in the same `contextvars` context. The first condition
excludes child tasks. The second excludes a pool's thread that entered a block for one web request and now serves another.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import sys
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from types import MethodType
from typing import Any

from taskquorum.client.lock_hold import Hold


class OpenBlocks:
    """The `with` blocks of one `Lock` that have not ended. Its methods run in the thread or task of the block."""

    def __init__(self) -> None:
        self._by_runner: dict[object, list[Block]] = {}

    def enter(self, hold: Hold, gate: Gate) -> None:
        block = Block(_runner(), hold, gate)
        self._by_runner.setdefault(block.runner, []).append(block)
        _ENTERED.set((*enclosing_blocks(), block))

    def leave(self) -> None:
        runner = _runner()
        own = self._by_runner.get(runner)
        if not own:
            self._close_all()  # A generator can move to another thread, so it is unknown whose block has ended.
            return
        own.pop().is_open = False
        if not own:
            self._by_runner.pop(runner, None)
        _ENTERED.set(tuple(block for block in _ENTERED.get() if block.is_open))

    def _close_all(self) -> None:
        for runner in list(self._by_runner):
            for block in self._by_runner.pop(runner, []):
                block.is_open = False


@dataclass(eq=False)
class Block:
    """One `with` block of a lock that has a generated owner name."""

    runner: object
    """The thread or asyncio task that entered the block."""
    hold: Hold
    gate: Gate
    is_open: bool = True


@dataclass(frozen=True)
class Caller:
    """A thread or task that asks for a lock, and the blocks that it cannot leave until it has the lock."""

    identity: object
    blocks: tuple[Block, ...]


_ENTERED: ContextVar[tuple[Block, ...]] = ContextVar("taskquorum_lock_blocks", default=())


_ACQUIRED: ContextVar[frozenset[Hold]] = ContextVar("taskquorum_acquired_locks", default=frozenset())


def note_acquired(hold: Hold) -> None:
    _ACQUIRED.set(frozenset(one for one in _ACQUIRED.get() if not one.lost) | {hold})


def holds_any_lock() -> bool:
    """Returns whether a lock that this context has entered is still held, even one with `owner=` or one entered by hand."""
    return any(not hold.lost for hold in _ACQUIRED.get())


def enclosing_blocks() -> tuple[Block, ...]:
    """Returns the open blocks of the calling thread or task, outermost first."""
    return tuple(block for block in _ENTERED.get() if block.is_open and block.runner is _runner())


def _runner() -> object:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:  # No event loop is running.
        return threading.current_thread()


class Gate(asyncio.Lock):
    """The mutex of the threads and tasks that share a `Lock`. The cluster does not see their waits."""

    holder_waits_for: Gate | None = None

    @contextlib.contextmanager
    def awaited_inside(self, blocks: tuple[Block, ...]) -> Iterator[Callable[[], bool]]:
        """Records a wait for this gate from inside `blocks`. Yields a function that returns whether the wait is in a cycle."""
        held = {block.gate for block in blocks if not block.hold.shared}
        # Record the wait before the search, so that two clients' event loops cannot both miss a cycle.
        for gate in held:
            gate.holder_waits_for = self
        try:
            yield lambda: bool(held & self._chain())
        finally:
            for gate in held:
                gate.holder_waits_for = None

    def _chain(self) -> set[Gate]:
        """Returns this gate and all gates that must open before it can."""
        chain: set[Gate] = set()
        gate: Gate | None = self
        while gate is not None and gate not in chain:
            chain.add(gate)
            gate = gate.holder_waits_for
        return chain


class EnterMethod:
    """An `__enter__` or `__aenter__` method that has a separate version for `with` statements.

    A statement binds the method to the instance. Code that reads it from the class gets `by_hand`. So does `ExitStack`,
    which from Python 3.15 on binds it through the module `inspect`.
    """

    def __init__(self, *, by_statement: Callable[..., Any], by_hand: Callable[..., Any]) -> None:
        self._by_statement = by_statement
        self._by_hand = by_hand

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        if instance is None:
            return self._by_hand
        is_exit_stack = sys._getframe(1).f_globals is vars(inspect)
        return MethodType(self._by_hand if is_exit_stack else self._by_statement, instance)
