"""Turns a program into a task function that makes its calls through the real SDK."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import UTC, datetime
from typing import Any, Protocol, TypeVar

from tests.replay import hard_cases
from tests.replay.interpreter import Interpreter, label_of
from tests.replay.oracle import NO_ANSWER
from tests.replay.programs import Node, Program

T = TypeVar("T")


class Outside(Protocol):
    """The services that a task's steps call."""

    async def act(self, kind: str, label: str, seconds: float) -> str: ...
    async def pause(self, ctx: Any, seconds: float) -> None: ...
    def has_acted(self, label: str) -> bool: ...
    def begin_sleep(self, label: str) -> None: ...
    def end_sleep(self, label: str, seconds: float) -> None: ...
    def rival_visits(self, lock: str) -> int: ...
    def report_lost_update(self, lock: str) -> None: ...
    def in_thread(self, function: Callable[[], T]) -> Awaitable[T]: ...
    def time(self) -> float: ...
    def block_on(self, work: Coroutine[Any, Any, T]) -> T: ...


def task_function(program: Program, outside: Outside, task_class: Callable[..., Any]) -> Callable[[Any, Any], Any]:
    """Returns the task function for a program. `task_class` is the `Task` class of the SDK that will run it."""

    async def function(ctx: Any, data: Any) -> str:
        operations = _DurableOperations(program, outside, task_class, ctx)
        if "setup-effects" in program.features and program.seed % 2:
            # The interpreter makes every call from inside a loop, where the SDK cannot recognise an effect by its line.
            await operations.leaf(program.root.children[0].children[0], "")
        return await Interpreter(program, operations).run(program.root, "")

    def plain_function(ctx: Any, data: Any) -> str:
        return _without_loop(function(ctx, data))

    return plain_function if "plain" in program.features else function


def _without_loop(work: Coroutine[Any, Any, str]) -> str:
    """Runs the interpreter without an event loop. In a plain function every `ctx` call blocks, so the coroutine never yields."""
    try:
        work.send(None)
    except StopIteration as end:
        return str(end.value)
    raise AssertionError("a plain program has awaited something")


class _DurableOperations:
    """Implements a program's operations with `ctx` calls.

    All steps share one name, like the tool calls of an AI agent, so only their keys and arguments distinguish them.
    """

    def __init__(self, program: Program, outside: Outside, task_class: Callable[..., Any], ctx: Any) -> None:
        self._features, self._outside, self._task_class, self._ctx = program.features, outside, task_class, ctx
        self._is_plain, self._setup = "plain" in program.features, ""
        self._act = self._act_blocking if self._is_plain else self._act_async
        self._inserted_before = program.inserted_before if ctx.attempt > 1 else None

    def close(self) -> None:
        """Makes the SDK treat this object as a client, whose state is not an input of the steps that are its methods."""

    def _key(self, node: Node) -> str | None:
        return None if "no-keys" in self._features and node.kind not in ("varying", "matched") else node.name

    async def _value_of(self, call: Any) -> Any:
        return call if self._is_plain else await call

    async def _act_async(self, kind: str, label: str, seconds: float, *ignored: object) -> str:
        return await self._outside.act(kind, label, seconds)

    def _act_blocking(self, kind: str, label: str, seconds: float, *ignored: object) -> str:
        return self._outside.block_on(self._outside.act(kind, label, seconds))

    async def _verify(self, kind: str, label: str, seconds: float) -> str | bool:
        return self._outside.has_acted(label) and label

    async def leaf(self, node: Node, value: str) -> str:
        if node.name == self._inserted_before:
            value += await self._inserted_step(node, value)
        label = label_of(node, value)
        if node.kind in hard_cases.KINDS:
            label += await getattr(hard_cases.HardCase(self._ctx, label, self._outside.in_thread), node.kind)()
        if node.kind == "setup_effect":
            self._setup = self._setup or await self._setup_effect(label)
            return self._setup
        if node.kind == "pause":
            await self._outside.pause(self._ctx, node.seconds)
            return value
        if node.kind == "sleep":
            sleep = f"{node.name} in round {value.rpartition('#')[2][0]}" if "#" in value else node.name
            self._outside.begin_sleep(sleep)
            await self._value_of(self._ctx.sleep(node.seconds, key=self._key(node)))
            self._outside.end_sleep(sleep, node.seconds)
            return value
        result = await self._value_of(self._call(node, label))
        return f"{label}={result}" if node.kind == "signal" else str(result)

    async def _setup_effect(self, label: str) -> str:
        """Makes an effect that has another argument, and no `verify`, once the task has a checkpoint."""
        is_resumed = self._ctx.checkpoint is not None

        async def verify(*arguments: object) -> str | bool:
            return self._outside.has_acted(label) and label

        reference = "r" * self._ctx.attempt if is_resumed else ""
        result = await self._ctx.effect(
            "setup", self._act, "effect", label, 0.05, reference, verify=None if is_resumed else verify
        )
        return label if result is True else str(result)

    def _call(self, node: Node, label: str) -> Any:
        ctx, kind, key = self._ctx, node.kind, self._key(node)
        match kind:
            case "signal":
                return ctx.wait_for_signal(f"signal-{node.name}")
            case "child" | "bad_child":
                data = {"label": label, "seconds": node.seconds, "fails": kind == "bad_child"}
                return ctx.call(self._task_class("child", data), key=key)
            case "ask":
                return ctx.ask(label, name=key or "approval", schema={})
            case "deadline":
                deadline = datetime.fromtimestamp(self._outside.time() + node.seconds + 0.5, UTC)
                return ctx.ask(label, name=key or "approval", deadline=deadline, otherwise=f"{label}={NO_ANSWER}")
            case "effect" | "flaky_effect":
                return ctx.effect("effect", self._act, kind, label, node.seconds, key=key, verify=self._verify)
        return self._step(node, label)

    def _step(self, node: Node, label: str) -> Any:
        kind, seconds = node.kind, node.seconds
        if kind == "step" and "closures" in self._features:
            return self._ctx.step("step", self._closure(kind, label, seconds), key=self._key(node))
        options: dict[str, dict[str, Any]] = {
            "matched": {"match": label},
            "quota": {"quota": "model"},
            "retried": {"retry": 2},
            "too_slow": {"timeout": seconds / 2},
            "in_time": {"timeout": seconds + 1},
        }
        timestamp = [self._outside.time()] if kind in ("varying", "matched") else []
        return self._ctx.step("step", self._act, kind, label, seconds, *timestamp, key=self._key(node), **options.get(kind, {}))

    def _closure(self, kind: str, label: str, seconds: float) -> Callable[[], Any]:
        async def closure() -> str:
            return await self._act_async(kind, label, seconds)

        return (lambda: self._act_blocking(kind, label, seconds)) if self._is_plain else closure

    async def _inserted_step(self, node: Node, value: str) -> str:
        """Runs the step that a simulated deployment added. Returns "SWAPPED" if it receives another call's result, and otherwise
        "".
        """
        label, key = f"new{label_of(node, value)}", self._key(node)
        result = await self._value_of(self._ctx.step("step", _echo, label, key=key and f"new{key}"))
        return "" if result == label else "SWAPPED"

    async def nested(self, node: Node, body: Callable[[], Coroutine[Any, Any, str]], value: str) -> str:
        async def outer(name: str, value: str) -> str:
            return f"<{await body()}>"

        def plain_outer(name: str, value: str) -> str:
            return _without_loop(outer(name, value))

        function, quota = plain_outer if self._is_plain else outer, "model" if node.kind == "nested_quota" else None
        result = await self._value_of(self._ctx.step("outer", function, node.name, value, key=self._key(node), quota=quota))
        return str(result)[1:-1]

    def timeout(self, node: Node) -> AbstractAsyncContextManager[Any]:
        limit: AbstractAsyncContextManager[Any] = self._ctx.timeout(node.seconds, key=self._key(node))
        return limit

    async def locked(self, node: Node, body: Callable[[], Coroutine[Any, Any, str]], value: str) -> str:
        name = f"lock-{node.name}"
        if self._is_plain:
            with self._ctx.lock(name):
                return await self._read_and_write(name, body, value)
        async with self._ctx.lock(name):
            return await self._read_and_write(name, body, value)

    async def _read_and_write(self, lock: str, body: Callable[[], Coroutine[Any, Any, str]], value: str) -> str:
        """Reads the protected resource, runs the body, and then writes. The rival must not hold the lock in between."""
        visits = await self._value_of(self._ctx.step("read", self._read, lock, value, key=lock))
        result = await body()
        await self._value_of(self._ctx.step("write", self._write, lock, value, visits, key=lock))
        return result

    async def _read(self, lock: str, value: str) -> int:
        return self._outside.rival_visits(lock)

    async def _write(self, lock: str, value: str, visits: int) -> None:
        if self._outside.rival_visits(lock) != visits:
            self._outside.report_lost_update(lock)

    def scope(self, node: Node) -> AbstractContextManager[Any]:
        scope: AbstractContextManager[Any] = self._ctx.scope(node.name)
        return scope

    def checkpoint(self) -> Any:
        return self._ctx.checkpoint

    async def save_checkpoint(self, checkpoint: Any, forget_steps: bool) -> None:
        saving = self._ctx.save_checkpoint(checkpoint, forget_steps=forget_steps)
        if not self._is_plain:
            await saving
        elif not forget_steps:
            saving.wait()


async def _echo(label: str) -> str:
    return await asyncio.sleep(0.2, label)
