"""Finds every possible outcome of an uninterrupted run of a program.

The oracle runs the program on plain asyncio, without the SDK or a journal. Any pending timer may fire next, and an unreliable
step may fail or succeed. A depth-first search tries all of these choices.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from tests.replay.interpreter import Interpreter, ServiceDown, label_of
from tests.replay.programs import Node, Program, refusals_of
from tests.replay.virtual_loop import VirtualLoop

SCHEDULES_MAX: Final = 400
FAILED: Final = "<failed>"
CANCELLED: Final = "<cancelled>"
NO_ANSWER: Final = "nobody"
"""The default answer (`otherwise=`) of a question with a deadline."""


class Effects(NamedTuple):
    """The effects of one uninterrupted run on the outside world, as sorted labels."""

    certain: tuple[str, ...]
    """Calls whose outcome the task function received."""
    possible: tuple[str, ...]
    """Calls that were in progress when they were cancelled or the task function finished."""


@dataclass
class Allowed:
    """The outcomes of all uninterrupted runs."""

    outcomes: dict[str, set[Effects]] = field(default_factory=dict)
    """The possible effects, keyed by the function's result, FAILED or CANCELLED."""
    fails_without_bad_luck: bool = False
    """True if some order of events fails the task even when every unreliable step succeeds."""
    refusals: frozenset[str] = frozenset()
    """The codes with which a replay may fail, because the program breaks one of the manual's rules."""


def allowed_outcomes(program: Program) -> Allowed | None:
    """Returns all outcomes of uninterrupted runs, or None if the program has too many schedules to explore."""
    allowed, chance = Allowed(refusals=refusals_of(program)), random.Random(0)
    prefixes: list[list[int]] = [[]]
    for _ in range(SCHEDULES_MAX * (4 if "cancels" in program.features else 1)):
        run = _UninterruptedRun(prefixes.pop(), prefixes)
        result = VirtualLoop(0.0, chance, run.choose).run(run.main(program))
        effects = Effects(tuple(sorted(run.certain)), tuple(sorted(run.possible)))
        allowed.outcomes.setdefault(result, set()).add(effects)
        allowed.fails_without_bad_luck |= result == FAILED and not run.had_bad_luck
        if not prefixes:
            return allowed
    return None


class _UninterruptedRun:
    """One run of the search. It follows a given prefix of choices and then always takes the first option.

    The options that it does not take are queued as prefixes for later runs.
    """

    def __init__(self, prefix: list[int], prefixes: list[list[int]]) -> None:
        self.certain: list[str] = []
        self.possible: list[str] = []
        self.had_bad_luck = False
        self._prefix, self._prefixes = prefix, prefixes
        self._taken: list[int] = []
        self._signals: Counter[str] = Counter()

    def choose(self, options: int) -> int:
        if len(self._taken) < len(self._prefix):
            choice = self._prefix[len(self._taken)]
        else:
            choice = 0
            self._prefixes += ([*self._taken, other] for other in range(1, options))
        self._taken.append(choice)
        return choice

    async def main(self, program: Program) -> str:
        if "cancels" in program.features and (task := asyncio.current_task()) is not None:
            task.get_loop().call_later(1, task.cancel)
        try:
            return await Interpreter(program, self).run(program.root, "")
        except asyncio.CancelledError:
            return CANCELLED
        except ServiceDown, TimeoutError, ExceptionGroup:
            return FAILED

    async def leaf(self, node: Node, value: str) -> str:
        kind, label = node.kind, label_of(node, value)
        acts = kind not in ("sleep", "pause", "signal", "bad", "too_slow")
        if acts:
            self.possible.append(label)
        await asyncio.sleep(1)
        if acts:
            self.possible.remove(label)
        if kind in ("flaky", "flaky_effect") and self.choose(2):
            self.had_bad_luck = True
            raise ServiceDown(label)
        if kind == "deadline" and self.choose(2):
            return f"{label}={NO_ANSWER}"
        if acts:
            self.certain.append(label)
        match kind:
            case "bad":
                raise ServiceDown(label)
            case "bad_child":
                raise ExceptionGroup("the child has failed", [ServiceDown(label)])
            case "too_slow":
                raise TimeoutError
            case "signal":
                self._signals[node.name] += 1
                return f"{label}={self._signals[node.name]}"
        return value if kind in ("sleep", "pause") else label

    async def nested(self, node: Node, body: Callable[[], Awaitable[str]], value: str) -> str:
        # Acquiring a lock or starting a step takes time. If a cancellation arrives first, no `finally` block of the body runs.
        if not any(inner.kind == "finally" for inner in node.walk()):
            return await body()
        await asyncio.sleep(1)
        try:
            return await body()
        except Exception:
            # Recording the error also takes time, so a branch that the body has just cancelled can start its `finally` block.
            await asyncio.sleep(0)
            raise

    locked = nested

    def timeout(self, node: Node) -> asyncio.Timeout:
        return asyncio.timeout(node.seconds)

    def scope(self, node: Node) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    def checkpoint(self) -> None:
        return None

    async def save_checkpoint(self, checkpoint: Any, forget_steps: bool) -> None:
        return None
