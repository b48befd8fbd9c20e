"""Runs each generated program under all of its fault plans, and counts the verdicts over many programs."""

from __future__ import annotations

import functools
import gc
import multiprocessing
import random
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.replay.driver import Plan, Run
from tests.replay.oracle import Allowed, allowed_outcomes
from tests.replay.programs import Mix, Program, generate
from tests.replay.sdks import CurrentSdk, Sdk, sdk_in
from tests.replay.verdicts import FAULTS, KINDS, RIGHT, SILENTLY_WRONG, STUCK, WARNED, Verdict, judge
from tests.replay.virtual_loop import abandoning_coroutines

MODES: Final = {
    "default": "this SDK with no option",
    "failing": "this SDK with fail_on_warnings",
    "lenient": "this SDK with strict_replay=False",
    "earlier": "the SDK that --earlier names",
    "upgraded": "the earlier SDK, upgraded to this SDK after each attempt in turn",
}
RUNS_WITH_SEVERAL_CRASHES: Final = 3
EXAMPLES_SHOWN: Final = 8


@dataclass(frozen=True)
class Setup:
    mode: str
    mix: Mix
    earlier: Path | None = None
    """Folder that contains the `taskquorum` package of commit b6dcb7e or a later release."""
    is_strict: bool = False
    """Whether the modes with an earlier SDK set `strict_replay=True`."""

    @property
    def own_mode(self) -> str:
        return "strict" if self.is_strict else "default"

    @property
    def faults(self) -> tuple[str, ...]:
        """The kinds of verdict that no run may have in this mode."""
        if self.mode == "default":
            return FAULTS
        return SILENTLY_WRONG, STUCK, *([WARNED] if self.mode == "failing" else [])

    def finish(self, run: Run) -> Run:
        if self.mode in ("default", "strict", "failing", "lenient"):
            return run.finish(_current_sdk(self.mode))
        if self.earlier is None:
            raise ValueError(f"The mode {self.mode!r} needs an earlier SDK. Name its folder with --earlier.")
        earlier = _earlier_sdk(self.earlier, "strict" if self.is_strict else "lenient")
        return run.finish(earlier if self.mode == "earlier" else _current_sdk(self.own_mode), earlier)


_current_sdk: Callable[[str], Sdk] = functools.cache(CurrentSdk)
_earlier_sdk: Callable[[Path, str], Sdk] = functools.cache(sdk_in)


def runs_of(program: Program, setup: Setup) -> Iterator[Run]:
    """Yields the run without faults, followed by one run for each fault plan."""
    if setup.mode == "upgraded":
        yield from _upgraded_runs(program, setup)
        return
    undisturbed = _with_snapshots(program, Plan(), setup)
    yield undisturbed
    for plan in _plans(program, undisturbed.points):
        first = min(plan.events)
        has_snapshot = plan.events[first] == "crash" and first <= undisturbed.points
        yield setup.finish(undisturbed.crashed_at(first, plan) if has_snapshot else Run(program, plan))


def _with_snapshots(program: Program, plan: Plan, setup: Setup) -> Run:
    run = Run(program, plan)
    run.snapshots = []
    return setup.finish(run)


def _plans(program: Program, points: int) -> Iterator[Plan]:
    chance = random.Random(program.seed)
    events = ["crash", *["cancel"] * ("cancels" in program.features), *["outage", "resend"] * ("outages" in program.features)]
    for event in events:
        yield from (Plan({point: event}) for point in range(1, points + 1))
    for _ in range(RUNS_WITH_SEVERAL_CRASHES):
        yield Plan(dict.fromkeys(chance.sample(range(1, points + 9), 3), "crash"))
        if len(events) > 1:
            # A crash after a cancellation ends the task without running its cleanup, so the crash comes first.
            first, second = sorted(chance.sample(range(1, points + 9), 2))
            yield Plan({first: "crash", second: chance.choice(events[1:])})


def _upgraded_runs(program: Program, setup: Setup) -> Iterator[Run]:
    """Yields runs in which the SDK is upgraded between two attempts.

    The upgrade follows each attempt in turn in runs without a crash. For a crash at each point, it follows the crashed attempt
    and one random attempt.
    """
    never = _with_snapshots(program, Plan(upgrade_after=1_000), setup)
    for attempt in range(1, never.world.task.attempt):
        yield setup.finish(Run(program, Plan(upgrade_after=attempt)))
    chance = random.Random(program.seed)
    for point in range(1, never.points + 1):
        crashed = never.attempt_at_point[point - 1]
        for attempt in sorted({crashed, chance.randint(1, never.world.task.attempt)}):
            plan = Plan({point: "crash"}, attempt)
            yield setup.finish(never.crashed_at(point, plan) if attempt >= crashed else Run(program, plan))


@dataclass
class Tally:
    """The verdicts of the runs of one or more programs."""

    runs: Counter[Verdict] = field(default_factory=Counter)
    programs: int = 0
    skipped: int = 0
    """Number of programs that were skipped because they have too many schedules for the oracle."""
    seeds: dict[Verdict, list[tuple[int, int]]] = field(default_factory=dict)
    """For each verdict, the size and seed of every program that received it."""
    undisturbed: Counter[str] = field(default_factory=Counter)
    """Number of runs without faults, by kind of verdict."""
    asking: int = 0
    """Number of runs in which `verify` or a person had to decide about an effect."""

    def add(self, other: Tally) -> None:
        self.runs += other.runs
        self.undisturbed += other.undisturbed
        self.programs += other.programs
        self.skipped += other.skipped
        self.asking += other.asking
        for verdict, seeds in other.seeds.items():
            self.seeds.setdefault(verdict, []).extend(seeds)

    def count(self, *kinds: str) -> int:
        return sum(count for verdict, count in self.runs.items() if verdict.kind in kinds)

    def __str__(self) -> str:
        total = self.runs.total()
        lines = [f"{total:,} runs of {self.programs:,} programs ({self.skipped:,} more had too many schedules for the oracle)"]
        for kind in KINDS:
            verdicts = sorted(verdict for verdict in self.runs if verdict.kind == kind)
            programs = len({seed for verdict in verdicts for seed in self.seeds[verdict]})
            share = f"{self.count(kind):8,} runs {self.count(kind) / max(1, total):7.2%}"
            lines.append(f"{share}  {kind}, in {programs:,} programs ({self.undisturbed[kind]:,} without any disturbance)")
            for verdict in verdicts if kind != RIGHT else ():
                examples = " ".join(str(seed) for _, seed in sorted(self.seeds[verdict])[:EXAMPLES_SHOWN])
                lines.append(f"{self.runs[verdict]:26,}  {verdict.detail or 'runs'}; the smallest programs are {examples}")
        lines.append(f"{self.asking:8,} runs {self.asking / max(1, total):7.2%}  needed a decision about an effect")
        return "\n".join(lines)


def prepare(seed: int, mix: Mix) -> tuple[Program, Allowed | None]:
    program = generate(seed, mix)
    gc.collect()
    return program, allowed_outcomes(program)


def check_seed(setup: Setup, seed: int) -> Tally:
    with abandoning_coroutines():
        program, allowed = prepare(seed, setup.mix)
        if allowed is None:
            return Tally(skipped=1)
        tally, size = Tally(programs=1), len(list(program.root.walk()))
        for run in runs_of(program, setup):
            verdict = judge(run.observed, allowed)
            tally.runs[verdict] += 1
            tally.seeds[verdict] = [(size, seed)]
            tally.undisturbed[verdict.kind] += not run.plan.events
            tally.asking += bool(run.world.decisions)
        return tally


def for_each_seed[T](check: Callable[[int], T], seeds: range, processes: int) -> Iterator[T]:
    """Yields the results in the order of the seeds, so that the figures do not depend on the number of processes."""
    if processes == 1:
        yield from map(check, seeds)
        return
    with multiprocessing.get_context("fork").Pool(processes) as pool:  # The workers need the bugs that were planted here.
        yield from pool.imap(check, seeds, chunksize=4)


def run_campaign(setup: Setup, seeds: range, runs: int | None = None, processes: int = 1) -> Tally:
    """Checks the seeds in order, and stops early once at least `runs` runs have been counted."""
    total = Tally()
    for tally in for_each_seed(functools.partial(check_seed, setup), seeds, processes):
        total.add(tally)
        if runs is not None and total.runs.total() >= runs:
            break
    return total
