"""Finds the branches of a task function that are waiting for an asyncio semaphore or lock, and whether another task holds it."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple

from taskquorum.agent.replay.branches import Branch, Branches
from taskquorum.agent.runtime import interpreter


class Queueing(NamedTuple):
    paths: frozenset[str] = frozenset()
    """The names of the waiting branches."""
    is_shared: bool = False
    """True if one of them can continue although nothing happens in its own task."""
    holds_one: bool = False
    """True if the task itself holds a semaphore, for which another task may be waiting in turn."""


def queueing(branches: Branches) -> Queueing:
    queued = {one: awaited for one in branches.live if (awaited := one.awaited_semaphore) is not None}
    if not queued:
        return Queueing()
    held = [semaphore for one in branches.live for semaphore in interpreter.held_semaphores(one.coroutine)]
    is_shared = any(not _is_own(semaphore, branches, semaphore in held) for semaphore in set(queued.values()))
    return Queueing(frozenset(one.lineage.path for one in queued), is_shared, bool(held))


def _is_own(semaphore: Any, branches: Branches, is_held: bool) -> bool:
    """Returns whether only this task's branches can release the semaphore."""
    if branches.digests.shared_name(semaphore) is None:
        others = (one.coroutine for one in branches.live if one.awaited_semaphore is not semaphore)
        frames = (
            frame for one in others for frame in interpreter.frames_of(one) if frame.f_globals.get("__package__") != "asyncio"
        )
        if any(value is semaphore for frame in frames for value in frame.f_locals.values()):
            return True
    if is_held:
        return not any(semaphore in interpreter.held_semaphores(one) for one in _other_coroutines(branches))
    # The holder has used a wrapper or a plain `acquire`, so the only evidence is which coroutines can reach the semaphore.
    own = (one.coroutine for one in branches.live if one.awaited_semaphore is not semaphore)
    if not any(interpreter.refers_to(one, semaphore, branches.digests.shared_name) for one in own):
        return False
    return not any(interpreter.refers_to(one, semaphore, lambda value: False) for one in _other_coroutines(branches))


def _other_coroutines(branches: Branches) -> list[Any]:
    found = []
    for task in asyncio.all_tasks():
        coroutine: Any = task.get_coro()
        inner = coroutine
        while not isinstance(inner, Branch) and (inner := getattr(inner, "cr_await", None)) is not None:
            continue
        if inner not in branches.live:
            found.append(coroutine if inner is None else inner.coroutine)
    return found
