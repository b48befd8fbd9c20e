"""An agent process that runs generated programs on real nodes: `python -m tests.replay.real_agent SERVERS LEDGER`.

Effects on the outside world are appended to a ledger file that all agents share, so they survive `kill -9`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from pathlib import Path
from typing import Any, TypeVar

from taskquorum import Agent, Context, LeaseLost, Task, TaskFailed
from taskquorum.common.process import die_with_parent
from tests.replay.interpreter import ServiceDown
from tests.replay.programs import MIXES, generate
from tests.replay.task_function import task_function
from tests.replay.world import CHILD_ERROR, fails

T = TypeVar("T")


class Ledger:
    """A file with one line of JSON for each event. Lines are short enough for an append to be atomic."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.touch()

    def append(self, **event: Any) -> None:
        with self._path.open("ab", buffering=0) as file:
            file.write(json.dumps(event).encode() + b"\n")

    def events(self, **wanted: Any) -> list[dict[str, Any]]:
        lines = self._path.read_text().split("\n")[:-1]
        return [event for event in map(json.loads, lines) if wanted.items() <= event.items()]


class _LedgerOutside:
    """Records the effects of one attempt in the ledger."""

    def __init__(self, ledger: Ledger, ctx: Context, seed: int) -> None:
        self._ledger, self._ctx, self._seed = ledger, ctx, seed

    async def act(self, kind: str, label: str, seconds: float) -> str:
        await asyncio.sleep(seconds)
        self._ctx.check()
        if fails(kind, has_failed=bool(self._ledger.events(event="failed", seed=self._seed, label=label))):
            self._ledger.append(event="failed", seed=self._seed, label=label)
            raise ServiceDown(label)
        self._ledger.append(event="acted", seed=self._seed, label=label, kind=kind, epoch=self._ctx.fence, pid=os.getpid())
        return label

    async def pause(self, ctx: Any, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def has_acted(self, label: str) -> bool:
        return bool(self._ledger.events(event="acted", seed=self._seed, label=label))

    def begin_sleep(self, label: str) -> None:
        """Does nothing, because sleeps are only measured in virtual time."""

    def end_sleep(self, label: str, seconds: float) -> None:
        """Does nothing, because sleeps are only measured in virtual time."""

    def rival_visits(self, lock: str) -> int:
        """Returns 0, because locks only have a rival in virtual time."""
        return 0

    def report_lost_update(self, lock: str) -> None:
        raise AssertionError(f"the lock {lock} has no rival")

    async def in_thread(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def time(self) -> float:
        return time.time()

    def block_on(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run(work)


def serve(servers: str, ledger: Ledger) -> None:
    @contextlib.contextmanager
    def attempt(ctx: Context, seed: int) -> Iterator[Any]:
        def child_task(task_type: str, data: Mapping[str, Any]) -> Task:
            return Task(task_type, {**data, "seed": seed})

        try:
            yield task_function(generate(seed, MIXES["real-time"]), _LedgerOutside(ledger, ctx, seed), child_task)
        finally:
            with contextlib.suppress(LeaseLost):
                ctx.check()
                ledger.append(event="held to the end", seed=seed, epoch=ctx.fence)

    async def program(ctx: Context, seed: int) -> Any:
        with attempt(ctx, seed) as function:
            return await function(ctx, None)

    def plain_program(ctx: Context, seed: int) -> Any:
        with attempt(ctx, seed) as function:
            return function(ctx, None)

    async def child(ctx: Context, data: Mapping[str, Any]) -> Any:
        ledger.append(event="child", seed=data["seed"], label=data["label"], task_id=ctx.task_id)
        await asyncio.sleep(data["seconds"])
        if data["fails"]:
            raise TaskFailed(CHILD_ERROR, data["label"], retryable=False)
        return data["label"]

    agent = Agent(servers, slots=64, drain_grace_s=0)
    for function in (program, plain_program, child):
        agent.add(function.__name__, function)
    agent.run()


if __name__ == "__main__":
    die_with_parent()
    serve(sys.argv[1], Ledger(Path(sys.argv[2])))
