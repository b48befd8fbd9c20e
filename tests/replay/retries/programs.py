"""Generates an agent loop, the model's responses and the operator's retries from a seed."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

ROUTES: Final = ("direct", "tool", "tool", "tool", "other_tool", "effect_tool", "child", "grandchild")
"""The ways in which the loop makes a payment. Each is a method of `Conversation`."""
GRAPH_ROUTES: Final = ("graph", "failed_graph")
"""Further routes, which need a real node."""
SETUPS: Final = ("", "", "", "plain", "in_step", "in_loop", "varying", "renamed")
"""The ways in which the function makes a payment before its loop."""


class ToolCall(NamedTuple):
    id: str
    route: str
    order: int
    amount: int


@dataclass(frozen=True)
class Era:
    """The model's behaviour until the next retry or fork."""

    rounds: tuple[tuple[ToolCall, ...], ...]
    failing_round: int | None
    """The round at whose end the task fails."""
    timed_out_order: int | None
    """The order whose payment is made, but then raises TimeoutError."""


@dataclass(frozen=True)
class Rewind:
    is_fork: bool
    has_new_data: bool
    from_model: bool
    """Whether it starts from a model call of the last round. Otherwise it starts from any step."""
    choice: int

    def start(self, rows: list[Any]) -> int:
        """Returns the number of the step to run again."""
        model_calls = [row for row in rows if row["name"] == "model"]
        if self.from_model and model_calls:
            return int(max(row["number"] for row in model_calls))
        return int(rows[self.choice % len(rows)]["number"])


@dataclass(frozen=True)
class Program:
    seed: int
    spells_out: bool
    """Whether one of the tools passes its arguments by keyword."""
    has_keys: bool
    has_scopes: bool
    has_verify: bool
    is_parallel: bool
    sleeps: bool
    """Whether the loop sleeps after each tool call, which causes a replay."""
    saves: tuple[str, ...]
    """How each round ends: with nothing, a "checkpoint", or "forget" for `forget_steps`."""
    hides_saving: bool
    """Whether another file saves the checkpoints, so that the SDK does not recognise the loop."""
    setup: str
    eras: tuple[Era, ...]
    rewinds: tuple[Rewind, ...]


def generate(seed: int, *, with_graphs: bool = False) -> Program:
    chance = random.Random(f"retries {seed}")
    round_count = chance.randint(1, 4)
    ways_to_save = chance.choice([[""], ["checkpoint"], ["checkpoint"], ["forget"], ["checkpoint", "forget"]])
    model = _Model(chance, round_count, GRAPH_ROUTES if with_graphs else ())
    eras = [model.first_era()]
    rewinds = []
    for _ in range(chance.choice([1, 1, 2, 3])):
        eras.append(model.next_era(eras[-1]))
        rewinds.append(Rewind(chance.random() < 0.5, chance.random() < 0.15, chance.random() < 0.6, chance.randrange(1_000)))
    return Program(
        seed=seed,
        spells_out=chance.random() < 0.5,
        has_keys=chance.random() < 0.6,
        has_scopes=chance.random() < 0.3,
        has_verify=chance.random() < 0.3,
        is_parallel=chance.random() < 0.25,
        sleeps=chance.random() < 0.4,
        saves=tuple(chance.choice(ways_to_save) for _ in range(round_count)),
        hides_saving=chance.random() < 0.15,
        setup=chance.choice(SETUPS),
        eras=tuple(eras),
        rewinds=tuple(rewinds),
    )


def save(ctx: Any, checkpoint: Any, way: str) -> Any:
    return ctx.save_checkpoint(checkpoint, forget_steps=way == "forget")


class _Model:
    def __init__(self, chance: random.Random, round_count: int, more_routes: tuple[str, ...]) -> None:
        self._chance = chance
        self._round_count = round_count
        self._numbers = itertools.count(1)
        self._routes = [*chance.sample(ROUTES, chance.randint(1, 4)), *more_routes]

    def first_era(self) -> Era:
        rounds = [[self._new_call() for _ in range(self._chance.choice([0, 1, 1, 2, 3]))] for _ in range(self._round_count)]
        rounds[0].append(self._new_call())
        return self._era(rounds, failure_chance=0.8)

    def next_era(self, before: Era) -> Era:
        rounds: list[list[ToolCall]] = [[] for _ in before.rounds]
        for number, calls in enumerate(before.rounds):
            for call in calls:
                is_moved = self._chance.random() < 0.5
                rounds[self._chance.randrange(number, self._round_count) if is_moved else number].append(self._changed(call))
        for calls in rounds:
            if self._chance.random() < 0.3:
                calls.append(self._new_call())
            if self._chance.random() < 0.5:
                self._chance.shuffle(calls)
        return self._era(rounds, failure_chance=0.4)

    def _era(self, rounds: list[list[ToolCall]], failure_chance: float) -> Era:
        failing_round = timed_out_order = None
        if self._chance.random() < failure_chance:
            failing_round = self._chance.randrange(self._round_count)
            if rounds[failing_round] and self._chance.random() < 0.2:
                timed_out_order = self._chance.choice(rounds[failing_round]).order
        return Era(tuple(map(tuple, rounds)), failing_round, timed_out_order)

    def _new_call(self) -> ToolCall:
        number = next(self._numbers)
        return ToolCall(f"call-{number}", self._chance.choice(self._routes), number, 30)

    def _changed(self, call: ToolCall) -> ToolCall:
        if self._chance.random() < 0.8:
            call = call._replace(id=f"call-{next(self._numbers)}")
        if self._chance.random() < 0.4:
            call = call._replace(route=self._chance.choice(self._routes))
        if self._chance.random() < 0.1:
            call = call._replace(amount=call.amount - 5)
        return call
