"""Generates fleets of two to eight unequal agents, and jobs of several shapes for each."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from typing import Final

from bench.fleets.work import GPU, Work, Worker

KINDS: Final = {
    "text": Work(task_type="text"),
    "easy": Work(task_type="code", level=0.3),
    "hard": Work(task_type="code", level=0.8),
    "render": Work(task_type="render", gpu_milli=GPU),
}
SPREADS: Final = (1, 2, 4, 6)
"""How many times slower a fleet's slowest agent is than its fastest. Fleets take these in turn."""
NOISE: Final = 0.15
"""The standard deviation of a duration's logarithm."""
SMALL_JOB: Final = "behind: small"


@dataclass
class Job:
    form: str
    """`tasks`, `graph` or `gather`."""
    stages: list[list[Work]]
    """A stage starts when the one before has ended."""
    arrives: float = 0.0
    row: str = ""
    """The row of the results that the job counts for, if it is not that of its shape."""

    @property
    def works(self) -> list[Work]:
        return [work for stage in self.stages for work in stage]


class Fleet:
    """With `any_level`, tasks ask for a minimum level and prefer no higher one."""

    def __init__(self, seed: int, number: int, any_level: bool = False) -> None:
        self._draw = draw = random.Random(f"{seed}/{number}")
        self._any_level = any_level
        self.spread = SPREADS[number % len(SPREADS)]
        size = draw.choice((2, 3, 4) if number // len(SPREADS) % 2 == 0 else (4, 5, 6, 8))
        self.workers = self._draw_workers(size)
        kinds = [kind for kind in KINDS if self._count_able(self.workers, kind)]
        self._usual_s = {kind: draw.uniform(0.5, min(1.2, 3 / self.spread)) for kind in kinds}
        self._rates = [
            sum(one.places(KINDS[kind]) / one.slowness for one in self.workers) / self._usual_s[kind] for kind in kinds
        ]
        self.warm_up = [Job("tasks", [self._fill(kind)]) for _ in range(2) for kind in kinds]
        slots = sum(one.slots for one in self.workers)
        self.shapes = {
            "burst": [Job("tasks", self._stages(min(3 * slots, 24)))],
            "trickle": [self._single(0.8 * position) for position in range(8)],
            "fork-join": [Job("graph", self._stages(1, slots + 2, 1))],
            "chain": [Job("graph", self._stages(1, 1, 1, 1, 1))],
            "gather": [Job("gather", self._stages(slots, max(2, slots // 2)))],
            "behind: big": [Job("gather", self._stages(min(6 * slots, 48))), Job("gather", self._stages(2), 0.8, SMALL_JOB)],
        }

    def _draw_workers(self, size: int) -> list[Worker]:
        """Draws fleets until one can run three kinds of tasks, and has a choice of agents for two."""
        draw = self._draw
        while True:
            powers = draw.sample([0, 1, *(draw.random() for _ in range(size - 2))], size)
            workers = [self._worker(f"agent-{position}", self.spread**power) for position, power in enumerate(powers)]
            counts = [self._count_able(workers, kind) for kind in KINDS]
            if sum(count > 0 for count in counts) >= 3 and sum(count > 1 for count in counts) >= 2:
                return workers

    @staticmethod
    def _count_able(workers: list[Worker], kind: str) -> int:
        return sum(one.places(KINDS[kind]) > 0 for one in workers)

    def _worker(self, name: str, slowness: float) -> Worker:
        draw = self._draw
        slots = draw.choice((1, 1, 2, 3))
        gpus = min(slots, draw.choice((0, 0, 0, 1, 2)))
        types = draw.choice((("text",), ("code",), ("text", "code"), ("text", "code"))) + (("render",) if gpus else ())
        return Worker(name, slots, types, draw.choice((0.5, 0.6, 0.85, 0.95)), gpus, slowness, cpu=0.05, memory=0.05)

    def _work(self, kind: str = "") -> Work:
        """Without a kind, it draws one in proportion to how fast the fleet can run it."""
        kind = kind or self._draw.choices(list(self._usual_s), self._rates)[0]
        seconds = self._usual_s[kind] * self._draw.lognormvariate(0, NOISE)
        return replace(KINDS[kind], seconds=seconds, prefers_higher_level=not self._any_level, attempts=[])

    def _fill(self, kind: str) -> list[Work]:
        return [self._work(kind) for one in self.workers for _ in range(one.places(KINDS[kind]))]

    def _single(self, about: float) -> Job:
        arrives = about + self._draw.uniform(0, 0.5)
        return Job("tasks", self._stages(1), arrives)

    def _stages(self, *widths: int) -> list[list[Work]]:
        return [[self._work() for _ in range(width)] for width in widths]
