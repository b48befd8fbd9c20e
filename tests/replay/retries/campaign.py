"""Runs many generated agent loops, counts their faults, and compares their decisions with those of an earlier SDK."""

from __future__ import annotations

import functools
import pprint
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from tests.replay.retries.in_memory import runs_of, without_rewinds
from tests.replay.retries.programs import generate
from tests.replay.retries.shop import Shop
from tests.replay.sdks import CurrentSdk, Sdk, sdk_in
from tests.replay.virtual_loop import abandoning_coroutines

SEEDS_SHOWN = 30


@dataclass
class Tally:
    runs: int = 0
    rewinds: int = 0
    decisions: int = 0
    refusals: int = 0
    """Number of times that a replay has failed a task."""
    wrong: list[tuple[int, str]] = field(default_factory=list)
    """The seed and the description of each wrong run."""

    def count(self, shop: Shop, circumstances: object) -> None:
        self.runs += 1
        self.rewinds += shop.era
        self.decisions += shop.decisions.total()
        self.refusals += shop.refusals
        if shop.faults:
            lines = [pprint.pformat(shop.program, width=130), str(circumstances), *shop.story, *shop.faults]
            self.wrong.append((shop.program.seed, "\n".join(lines)))

    def add(self, other: Tally) -> None:
        for name, value in vars(other).items():
            setattr(self, name, getattr(self, name) + value)

    def __str__(self) -> str:
        stops = f"{self.decisions:,} decisions and {self.refusals:,} refusals"
        counts = f"{self.runs:,} runs had {self.rewinds:,} retries or forks, {stops}."
        if not self.wrong:
            return f"{counts} All are right."
        seeds = sorted({seed for seed, _ in self.wrong})[:SEEDS_SHOWN]
        shortest = min((text for _, text in self.wrong), key=len)
        return f"{shortest}\n\n{counts} {len(self.wrong):,} are wrong, and the shortest is shown above. Their seeds: {seeds}"


@functools.cache
def _sdk(folder: Path | None) -> Sdk:
    return CurrentSdk("default") if folder is None else sdk_in(folder, "strict")


def check_seed(seed: int, earlier: Path | None = None) -> Tally:
    """Runs one program on this SDK, or on the one in the folder `earlier`."""
    program = generate(seed)
    tally = Tally()
    with abandoning_coroutines():
        for run in runs_of(program, _sdk(earlier)):
            tally.count(run.shop, run.plan)
    return tally


def compare_seed(seed: int, earlier: Path) -> Tally:
    """Runs one program without its retries on both SDKs. A run is wrong if its decisions or its payments differ."""
    program = without_rewinds(generate(seed))
    has_nested_effects = any(call.route == "effect_tool" for calls in program.eras[0].rounds for call in calls)
    tally = Tally()
    with abandoning_coroutines():
        both = (runs_of(program, _sdk(folder)) for folder in (earlier, None))
        for before, now in zip(*both, strict=True):
            if now.plan.events and program.is_parallel and has_nested_effects:
                break  # After a crash in such effects, release 0.7.0 could ask the same questions without end.
            if "effect_repeated" in "".join(before.shop.story):
                continue  # That effect now needs a decision.
            if before.shop.refusals > now.shop.refusals:
                tally.count(now.shop, now.plan)  # The earlier SDK stopped needlessly, so this run only has to be right.
                continue
            now.shop.faults.clear()
            if (before.shop.decisions, before.shop.paid) != (now.shop.decisions, now.shop.paid):
                now.shop.faults += ["On the earlier SDK, this happened instead:", *before.shop.story]
            tally.count(now.shop, now.plan)
    return tally


def total(tallies: Iterable[Tally]) -> Tally:
    found = Tally()
    for tally in tallies:
        found.add(tally)
    return found
