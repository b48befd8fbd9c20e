"""Task functions that execute a script passed as the task's data, so that tests can generate arbitrary behaviour.

A script is a list of steps such as `["log", "text"]`, `["save", VALUE]`, `["raise", "exit"]` and `["return", VALUE]`. Values and
errors that JSON cannot represent are referred to by their names in `VALUES` and `ERRORS`. `expected` computes how an attempt that
runs a script must end.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any

from taskquorum import Context, TaskFailed
from taskquorum.common.json_values import (
    NotJsonError,
    decode,
    encode,
    printable,
)
from taskquorum.common.wrapped_floats import encode_wrapped

Script = list[list[Any]]


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


class Untold:
    """A value whose `model_dump` method raises an exception."""

    def model_dump(self, mode: str) -> Any:
        raise KeyError(mode)


def _endless() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


VALUES: dict[str, Callable[[], Any]] = {
    "bytes": lambda: b"\xff",
    "counter": lambda: {1: "a", None: 2.5, False: []},
    "decimal": lambda: [Decimal("1.10"), 2**80],
    "endless": _endless,
    "half a pair": lambda: {"file": "\udcff"},
    "nan": lambda: [float("nan"), float("-inf")],
    "nul": lambda: ["a\0b"],
    "object": object,
    "path": lambda: PurePosixPath("/a/b"),
    "set": lambda: {3, 1, 2},
    "untold": Untold,
}
ERRORS: dict[str, Callable[[], BaseException]] = {
    "exit": lambda: SystemExit("nothing to do"),
    "failed": lambda: TaskFailed("own_code", "own message"),
    "generator": GeneratorExit,
    "group": lambda: ExceptionGroup("several", [ValueError("a"), KeyError("b")]),
    "interrupt": KeyboardInterrupt,
    "key": lambda: KeyError("\udc80\0"),
    "memory": MemoryError,
    "cancelled": asyncio.CancelledError,
    "recursion": RecursionError,
    "unprintable": Unprintable,
}
CRASHES: dict[str, Callable[[], Any]] = {"segfault": lambda: ctypes.string_at(0), "leave": lambda: os._exit(7)}
"""Functions that terminate the process. Only task functions with process isolation may use them."""


def value_of(value: Any) -> Any:
    """Replaces `{"odd": NAME}` with the matching value from `VALUES`, and returns any other value unchanged."""
    return VALUES[value["odd"]]() if isinstance(value, dict) and "odd" in value else value


def _step(ctx: Context, name: str, value: Any) -> Any:
    """Runs one non-blocking step of a script. For a checkpoint, returns the handle that the caller can wait on."""
    if name == "log":
        ctx.log(value)
    elif name == "progress":
        ctx.progress(value, f"at {value}")
    elif name == "save":
        return ctx.save_checkpoint(value_of(value))
    elif name == "raise":
        raise ERRORS[value]()
    elif name == "crash":
        CRASHES[value]()
    return None


def _begin(ctx: Context) -> None:
    """Records the start of an attempt for the soak test. It is appended to a file, so it survives if the process is killed."""
    if begins := os.environ.get("SCRIPTED_BEGINS"):
        with open(begins, "a") as file:
            file.write(f"{ctx.task_id} {ctx.fence}\n")


async def awaited(ctx: Context, script: Script) -> Any:
    _begin(ctx)
    for name, value in script:
        if name == "return":
            return value_of(value)
        if name == "sleep":
            await asyncio.sleep(value)
        elif name == "exit in a task":

            async def leave() -> None:
                sys.exit("in a task")

            await asyncio.create_task(leave())
        elif (saving := _step(ctx, name, value)) is not None:
            await saving
    return None


def plain(ctx: Context, script: Script) -> Any:
    _begin(ctx)
    for name, value in script:
        if name == "return":
            return value_of(value)
        if name == "sleep":
            time.sleep(value)  # Users often call time.sleep instead of ctx.sleep.
        elif name == "exit in a task":
            asyncio.run(awaited(ctx, [[name, value]]))
        elif (saving := _step(ctx, name, value)) is not None:
            saving.wait()
    return None


@dataclass
class Expected:
    """The outcome that the cluster must have recorded for an attempt."""

    completed: bool = True
    result: Any = None
    lines: list[str] = field(default_factory=list)
    """The attempt's log lines, excluding tracebacks."""
    checkpoint: Any = None
    crashed: bool = False
    """True if the process crashes, in which case its last reports may be lost."""


def expected(script: Script) -> Expected:
    end = Expected()
    for name, value in script:
        if name == "log":
            end.lines.append(printable(value, 4_096))
        elif name in ("raise", "crash", "exit in a task"):
            end.completed, end.crashed = False, name == "crash"
            return end
        elif name in ("save", "return"):
            try:
                given = value_of(value)
                stored = decode(encode_wrapped(given, name) if name == "save" else encode(given, name))
            except NotJsonError:
                end.completed = False
                return end
            if name == "return":
                end.result = stored
                return end
            end.checkpoint = stored
    return end
