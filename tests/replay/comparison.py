"""Finds programs that run correctly on an earlier SDK but fail or misbehave on this one.

Runs that are upgraded midway are included. The two SDKs write at different points, so their runs cannot be paired, and whole
programs are compared instead. If a program's run without faults was correct earlier, that run must be correct now. If all of a
program's runs were correct earlier, all of them must be correct now.

A program is not compared if a temporary error failed its run without faults on the earlier SDK. The oracle allows that failure,
but the program never had a result that a user could rely on.

Strict replay is now the default, so a program that breaks one of the manual's rules may be refused with that rule's code.

From release 0.7.0 on, decisions are compared too. No run may ask `verify` or a person about an effect more often than before.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from tests.replay.campaign import Setup, for_each_seed, prepare, runs_of
from tests.replay.driver import Plan, Run
from tests.replay.oracle import FAILED, Allowed
from tests.replay.programs import MIXES, generate
from tests.replay.verdicts import REFUSED, RIGHT, STEP_FAILED, judge
from tests.replay.virtual_loop import abandoning_coroutines

_HANDLER_RAN = "An error handler runs before its step is retried, with a warning. b6dcb7e suspended before it saw the error."
WITH_OTHER_DECISIONS = ("b6dcb7e", "a3fc37f", "72b1a2e", "9e414c9")
"""The releases that repeated some effects without a decision."""
KNOWN_DIFFERENCES = {
    84: _HANDLER_RAN,
    114: "After a crash that follows the record of an error, a deploy adds an earlier step. Every attempt replays the error.",
    171: _HANDLER_RAN,
}
"""Seeds of the mix `compatible` that were right on b6dcb7e and are not right now, each with its reason."""


@dataclass
class Comparison:
    programs: int = 0
    right_undisturbed: int = 0
    always_right: int = 0
    runs: int = 0
    """Number of runs on this SDK that were compared."""
    regressions: list[str] = field(default_factory=list)
    known_differences: list[str] = field(default_factory=list)
    other_races: list[int] = field(default_factory=list)
    """Seeds of programs that completed earlier but now fail legitimately, because a different order of events reaches a call
    that always fails.
    """
    refused: list[int] = field(default_factory=list)
    """Seeds of programs that break a rule, or clean up after a temporary error, and that strict replay therefore fails."""

    def add(self, other: Comparison) -> None:
        for name, value in vars(other).items():
            setattr(self, name, getattr(self, name) + value)

    def __str__(self) -> str:
        return "\n".join(
            [
                f"Of {self.programs:,} programs, {self.right_undisturbed:,} were right earlier without a disturbance, and "
                f"{self.always_right:,} of those in every run. They ran {self.runs:,} times on this SDK.",
                f"{len(self.other_races):,} programs now lose a race and fail in a way that the oracle allows: "
                f"{self.other_races[:20]}",
                f"{len(self.refused):,} programs break a rule, and are now refused: {self.refused[:20]}",
                f"{len(self.known_differences):,} programs differ in a known way.",
                *self.known_differences,
                f"{len(self.regressions):,} other programs were right earlier, but fail or are wrong now.",
                *self.regressions[:30],
            ]
        )


def compare_seed(setup: Setup, seed: int) -> Comparison:
    """Compares one program. A known difference is no regression, but an entry that no longer applies is reported as one."""
    found = _compare_runs(setup, seed)
    if setup.earlier is not None and setup.earlier.name not in WITH_OTHER_DECISIONS:
        found.regressions += _new_decisions(setup, seed)
    is_b6dcb7e = setup.earlier is not None and setup.earlier.name == "b6dcb7e"
    is_known = is_b6dcb7e and setup.mix == MIXES["compatible"] and seed in KNOWN_DIFFERENCES
    if not is_known:
        return found
    if not found.regressions:
        return replace(found, regressions=[f"  seed {seed} no longer differs. Remove it from KNOWN_DIFFERENCES."])
    return replace(found, regressions=[], known_differences=[f"{found.regressions[0]}. {KNOWN_DIFFERENCES[seed]}"])


def _compare_runs(setup: Setup, seed: int) -> Comparison:
    with abandoning_coroutines():
        program, allowed = prepare(seed, setup.mix)
        if allowed is None:
            return Comparison()
        before = _right_runs(runs_of(program, replace(setup, mode="earlier")), allowed)
        if before is None:
            return Comparison(programs=1)
        has_failed, is_always_right = before
        found = Comparison(programs=1, right_undisturbed=1, always_right=is_always_right)
        for mode in (setup.own_mode, "upgraded"):
            for run in runs_of(program, replace(setup, mode=mode)):
                if run.plan.events and not is_always_right:
                    break
                found.runs += 1
                verdict = judge(run.observed, allowed)
                # A cancelled task is not retried, so it can end with the temporary error that it had just raised.
                is_cancelled = "cancel" in run.plan.events.values()
                fails_anew = run.result == FAILED and not has_failed and not is_cancelled
                if verdict.kind in (REFUSED, STEP_FAILED):
                    found.refused = [seed]
                    continue
                if verdict.kind != RIGHT or (fails_anew and not allowed.fails_without_bad_luck):
                    if mode == "upgraded" and _is_wrong_after_restart(setup, run, allowed):
                        continue
                    what = f"fails with {run.error['code']}" if verdict.kind == RIGHT else " ".join(verdict)
                    found.regressions.append(f"  seed {seed}, --mode {mode}, {run.plan}: {what}")
                    return found
                if fails_anew:
                    found.other_races = [seed]
        return found


def _new_decisions(setup: Setup, seed: int) -> list[str]:
    """Describes the program's first run that needs a decision which the earlier SDK did not need, if there is one."""
    with abandoning_coroutines():
        program = generate(seed, setup.mix)
        before = list(runs_of(program, replace(setup, mode="earlier")))
        by_plan = {str(run.plan): run.world.decisions for run in before}
        in_any_run = functools.reduce(operator.or_, by_plan.values())
        now = list(runs_of(program, replace(setup, mode=setup.own_mode)))
        has_same_points = now[0].points == before[0].points
        for run in now:
            known = by_plan[str(run.plan)] if has_same_points else in_any_run
            if new := run.world.decisions - known:
                return [f"  seed {seed}, --mode {setup.own_mode}, {run.plan}: needs new decisions: {list(new)}"]
        return []


def _is_wrong_after_restart(setup: Setup, run: Run, allowed: Allowed) -> bool:
    """Returns whether the earlier SDK goes wrong too if it is only restarted, which replays a function that it had kept."""
    control = replace(setup, mode="earlier").finish(Run(run.program, run.plan))
    return "resuming" in run.program.features and judge(control.observed, allowed).kind != RIGHT


def _right_runs(runs: Iterable[Run], allowed: Allowed) -> tuple[bool, bool] | None:
    """Returns whether any compared run failed, and whether all runs are correct.

    Returns None if the run without faults is wrong, or failed with a temporary error. If any other run is wrong, only the run
    without faults is compared.
    """
    failed: list[bool] = []
    for run in runs:
        failed_by_bad_luck = run.result == FAILED and not allowed.fails_without_bad_luck
        if run.plan == Plan() and failed_by_bad_luck:
            return None
        if judge(run.observed, allowed).kind != RIGHT:
            return None if run.plan == Plan() else (failed[0], False)
        failed.append(run.result == FAILED)
    return any(failed), True


def compare(setup: Setup, seeds: range, runs: int | None = None, processes: int = 1) -> Comparison:
    total = Comparison()
    for found in for_each_seed(functools.partial(compare_seed, setup), seeds, processes):
        total.add(found)
        if runs is not None and total.runs >= runs:
            break
    return total
