"""Executes a program's tree with ordinary asyncio, both for the oracle and inside a real task.

A single string is passed through all nodes, so a changed path or a swapped result is visible in the arguments of later calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Final, Protocol

from tests.replay.programs import Node, Program

LOOP_ROUNDS: Final = 3


class Operations(Protocol):
    """The operations that the oracle and a real task implement differently."""

    async def leaf(self, node: Node, value: str) -> str: ...
    async def nested(self, node: Node, body: Callable[[], Coroutine[Any, Any, str]], value: str) -> str: ...
    async def locked(self, node: Node, body: Callable[[], Coroutine[Any, Any, str]], value: str) -> str: ...
    def timeout(self, node: Node) -> AbstractAsyncContextManager[Any]: ...
    def scope(self, node: Node) -> AbstractContextManager[Any]: ...
    def checkpoint(self) -> Any: ...
    async def save_checkpoint(self, checkpoint: Any, forget_steps: bool) -> None: ...


class ServiceDown(ConnectionError):
    """The error raised by a failing step. As in many client libraries, the constructor's argument is not the message."""

    def __init__(self, label: str) -> None:
        super().__init__(f"the service {label} is down")
        self.service = label.partition("(")[0]


def label_of(node: Node, value: str) -> str:
    """Returns the label of a call, which is both the call's result and the name of its effect on the outside world."""
    return f"{node.name}({value})"


class Interpreter:
    """Executes a program's tree, with one method for each kind of inner node."""

    def __init__(self, program: Program, operations: Operations) -> None:
        self._features, self._operations = program.features, operations

    async def run(self, node: Node, value: str) -> str:
        if node.children:
            result: str = await getattr(self, f"_{node.kind}")(node, value)
            return result
        return await self._operations.leaf(node, value)

    async def _scoped(self, node: Node, value: str) -> str:
        with self._operations.scope(node):
            return await self.run(node, value)

    def _start(self, node: Node, value: str) -> list[asyncio.Task[str]]:
        run = self._scoped if "scopes" in self._features else self.run
        return [asyncio.create_task(run(child, value)) for child in node.children]

    async def _show(self, node: Node, path: str, value: str) -> str:
        """Runs a step whose label records which path the node took."""
        return await self._operations.leaf(Node("step", node.name + path), value)

    async def _sequence(self, node: Node, value: str) -> str:
        for child in node.children:
            value = await self.run(child, value)
        return value

    async def _nested(self, node: Node, value: str) -> str:
        return await self._operations.nested(node, lambda: self._sequence(node, value), value)

    _nested_quota = _nested

    async def _lock(self, node: Node, value: str) -> str:
        return await self._operations.locked(node, lambda: self._sequence(node, value), value)

    async def _loop(self, node: Node, value: str) -> str:
        first, value = self._operations.checkpoint() or (0, value)
        for number in range(first, LOOP_ROUNDS):
            value = await self.run(node.children[0], f"{value}#{number}")
            await self._operations.save_checkpoint([number + 1, value], node.kind == "forgetting_loop")
        return value

    _forgetting_loop = _loop

    async def _gather(self, node: Node, value: str) -> str:
        return _joined(await asyncio.gather(*self._start(node, value)))

    async def _gather_errors(self, node: Node, value: str) -> str:
        return _joined(await asyncio.gather(*self._start(node, value), return_exceptions=True))

    async def _gather_then_raise(self, node: Node, value: str) -> str:
        results = await asyncio.gather(*self._start(node, value), return_exceptions=True)
        for result in results:
            if isinstance(result, BaseException):
                raise result
        return _joined(results)

    async def _group(self, node: Node, value: str) -> str:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self.run(child, value)) for child in node.children]
        return _joined([task.result() for task in tasks])

    async def _race(self, node: Node, value: str) -> str:
        left, right = self._start(node, value)
        await asyncio.wait([left, right], return_when=asyncio.FIRST_COMPLETED)
        path, winner, loser = ("L", left, right) if left.done() else ("R", right, left)
        if node.kind == "race":
            loser.cancel()
        return await self._show(node, path, winner.result())

    _race_and_keep = _race

    async def _as_completed(self, node: Node, value: str) -> str:
        return _joined([await self._show(node, "c", await ended) for ended in asyncio.as_completed(self._start(node, value))])

    async def _fallback(self, node: Node, value: str) -> str:
        try:
            return await self.run(node.children[0], value)
        except Exception as error:
            detail = error.service if "attributes" in self._features and isinstance(error, ServiceDown) else ""
            result = await self.run(node.children[1], f"{value}!{detail}")
            if node.kind == "compensation":
                raise
            return result

    _compensation = _fallback

    async def _finally(self, node: Node, value: str) -> str:
        is_collected = False
        try:
            return await self.run(node.children[0], value)
        except GeneratorExit:
            is_collected = True  # The simulated process has died, so the cleanup must not run.
            raise
        except BaseException as error:
            # An uninterrupted run never produces this value, so a cleanup that wrongly runs at a suspension is visible in the
            # effects.
            value += "~" * (type(error).__name__ == "Suspended")
            raise
        finally:
            if not is_collected:
                await self.run(node.children[1], value)

    async def _wait_for(self, node: Node, value: str) -> str:
        try:
            return await asyncio.wait_for(self.run(node.children[0], value), node.seconds)
        except TimeoutError:
            return await self.run(node.children[1], f"{value}T")

    async def _timeout(self, node: Node, value: str) -> str:
        try:
            async with asyncio.timeout(node.seconds) if node.kind == "timeout" else self._operations.timeout(node):
                return await self.run(node.children[0], value)
        except TimeoutError:
            return await self.run(node.children[1], f"{value}T")

    _durable_timeout = _timeout

    async def _wait_timeout(self, node: Node, value: str) -> str:
        task = asyncio.create_task(self.run(node.children[0], value))
        done, _ = await asyncio.wait([task], timeout=node.seconds)
        if not done and int(node.name) % 2:
            await self.run(node.children[1], value)
        return await self._show(node, "ok" if done else "late", await task)


def _joined(results: Sequence[str | BaseException]) -> str:
    return "[" + ",".join(result if isinstance(result, str) else "E" for result in results) + "]"
