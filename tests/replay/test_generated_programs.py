"""Runs a fixed sample of the generated programs that is fast enough for every commit. `make test-replay` runs many more."""

from __future__ import annotations

import pytest

from tests.replay.campaign import Setup, run_campaign, runs_of
from tests.replay.driver import Plan, Run
from tests.replay.explain import explain
from tests.replay.planted_bugs import BUGS, Bug, finding
from tests.replay.programs import FEATURES, HARD_CASES, MIXES, Mix, generate
from tests.replay.sdks import without_shortcuts
from tests.replay.verdicts import FAULTS, REFUSED, RIGHT, SILENTLY_WRONG, STUCK
from tests.replay.virtual_loop import abandoning_coroutines


@pytest.mark.parametrize(("position", "feature"), list(enumerate(FEATURES)), ids=list(FEATURES))
@pytest.mark.slow_cases
def test_no_run_is_wrong_or_needlessly_refused(position: int, feature: str) -> None:
    tally = run_campaign(Setup("default", Mix(frozenset({feature}))), range(100 * position, 100 * position + 20), runs=60)
    assert tally.runs.total() >= 60 and tally.count(*FAULTS) == 0, f"--mix basic --features {feature}\n{tally}"


@pytest.mark.parametrize("feature", sorted(HARD_CASES))
@pytest.mark.slow_cases
def test_no_run_is_wrong_when_warnings_are_failures(feature):
    setup = Setup("failing", Mix(frozenset({feature})))
    tally = run_campaign(setup, range(7, 12))
    assert tally.runs.total() >= 40 and tally.count(*setup.faults) == 0, tally


@pytest.mark.slow
def test_no_program_without_timers_or_varying_arguments_is_refused() -> None:
    tally = run_campaign(Setup("default", MIXES["basic"]), range(20), runs=200)
    assert tally.count(RIGHT) >= 150 and tally.count(REFUSED, *FAULTS) == 0, f"--mix basic\n{tally}"


@pytest.mark.slow
def test_a_lenient_replay_refuses_nothing_and_is_never_wrong_without_a_warning() -> None:
    tally = run_campaign(Setup("lenient", MIXES["prototype"]), range(20), runs=300)
    assert tally.count(RIGHT) >= 200 and tally.count(REFUSED, SILENTLY_WRONG, STUCK) == 0, f"--mode lenient\n{tally}"


def test_a_setup_effect_needs_a_decision_after_each_checkpoint():
    """A one-time effect before a loop is reached again after each checkpoint, and must never be repeated without asking."""
    setup = Setup("default", Mix(frozenset({"setup-effects"})))
    tally = run_campaign(setup, range(6))
    assert tally.asking and tally.count(*setup.faults) == 0, tally


@pytest.mark.slow
def test_the_shortcuts_for_a_lone_step_change_no_journal():
    setup = Setup("default", MIXES["full"])
    with abandoning_coroutines():
        for seed in range(150):
            program = generate(seed, setup.mix)
            short = setup.finish(Run(program, Plan()))
            with without_shortcuts():
                long = setup.finish(Run(program, Plan()))
            assert (short.observed, short.world.task.store.rows) == (long.observed, long.world.task.store.rows), seed


@pytest.mark.slow
def test_no_run_is_wrong_without_the_shortcuts():
    setup = Setup("default", MIXES["full"])
    with without_shortcuts():
        tally = run_campaign(setup, range(20), runs=300)
    assert tally.count(RIGHT) >= 100 and tally.count(*setup.faults) == 0, tally


@pytest.mark.parametrize("bug", BUGS, ids=[f"rule {bug.rule}: {bug.description}" for bug in BUGS])
@pytest.mark.slow_cases
def test_the_generator_finds_a_planted_bug(bug: Bug) -> None:
    assert finding(bug, bug.seed), "Look for a new seed with `python -m tests.replay.planted_bugs --search`."


def test_every_rule_has_a_planted_bug() -> None:
    assert {bug.rule for bug in BUGS} >= {*"1234567", "inputs", "changes", "order", "errors", "effects", "strictness"}


def test_a_run_from_a_snapshot_equals_the_run_from_the_beginning() -> None:
    """`--explain` runs a program from the start, and must reproduce the run that was judged from a snapshot."""
    setup = Setup("default", MIXES["prototype"])
    with abandoning_coroutines():
        program = generate(3, setup.mix)
        for run in runs_of(program, setup):
            again = setup.finish(Run(program, run.plan))
            assert (again.observed, again.world.task.store.rows) == (run.observed, run.world.task.store.rows), run.plan


def test_an_explanation_shows_the_program_the_attempts_and_the_verdict() -> None:
    text = explain(Setup("default", MIXES["basic"]), 2)
    for part in ("async def sequence_", "attempt 2 begins", "== Journal", "== Allowed outcomes", "== Verdict: right"):
        assert part in text
