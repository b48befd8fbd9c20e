"""Describes one run of one program in detail, to help debug a wrong run."""

from __future__ import annotations

from collections import Counter
from typing import Final

from tests.replay.campaign import Setup, prepare, runs_of
from tests.replay.driver import Plan, Run
from tests.replay.listing import listing
from tests.replay.oracle import FAILED, Allowed, Effects
from tests.replay.verdicts import KINDS, judge
from tests.replay.virtual_loop import abandoning_coroutines

OUTCOMES_SHOWN: Final = 8


def explain(setup: Setup, seed: int, plan: Plan | None = None) -> str:
    """Returns a description of the run with the given plan, or by default of the first run with the worst verdict."""
    with abandoning_coroutines():
        program, allowed = prepare(seed, setup.mix)
        if allowed is None:
            return f"{listing(program)}\n\nThis program has too many schedules for the oracle."
        if plan is None:
            runs = runs_of(program, setup)
            plan = max(runs, key=lambda run: (KINDS.index(judge(run.observed, allowed).kind), run.result == FAILED)).plan
        run = Run(program, plan)
        story = run.story = []
        setup.finish(run)
        sections = {
            "Program": [listing(program)],
            f"Attempts ({plan})": story,
            "Journal": [str(row) for row in run.world.task.store.rows.values()],
            "Allowed outcomes, the closest first": _closest_outcomes(run, allowed),
            f"Verdict: {' '.join(judge(run.observed, allowed))}": [
                f"result: {run.result} {dict(run.error) or ''}",
                f"effects: {sorted(run.world.done.elements())}",
                f"may repeat after a crash: {sorted(run.world.excused.elements())}",
                *(f"warning: {warning}" for warning in run.world.task.store.warnings),
                *(f"violated guarantee: {violation}" for violation in run.world.violations),
            ],
        }
    return "\n\n".join("\n".join([f"== {title}", *lines]) for title, lines in sections.items())


def _closest_outcomes(run: Run, allowed: Allowed) -> list[str]:
    def distance(outcome: tuple[str, Effects]) -> tuple[bool, int, tuple[str, Effects]]:
        result, effects = outcome
        missing = Counter(effects.certain) - run.world.done
        surplus = run.world.done - Counter(effects.certain + effects.possible)
        return result != run.result, missing.total() + surplus.total(), outcome

    outcomes = sorted(((result, effects) for result, found in allowed.outcomes.items() for effects in found), key=distance)
    lines = [f"{result} with {list(effects.certain)}, and perhaps {list(effects.possible)}" for result, effects in outcomes]
    return lines[:OUTCOMES_SHOWN] + [f"and {len(lines) - OUTCOMES_SHOWN} more"] * (len(lines) > OUTCOMES_SHOWN)
