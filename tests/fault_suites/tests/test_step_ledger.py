"""Tests that the checks of the `steps` suite detect each kind of bug in the provider's and the cluster's records."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from tests.fault_suites.step_ledger import ESTIMATE, PLAIN, Charge, Ended, StepLedger, Try, judge
from tests.fault_suites.suite import Counts, Violation

LOST, FIRST, SECOND = Try("t", "one", 1), Try("t", "one", 3), Try("t", "two", 5)


class Run:
    """The records of a correct run with three attempts.

    The attempt with epoch 1 dies during its call. Epoch 3 records that step and is suspended. Epoch 5 replays the step and
    records a second one.
    """

    def __init__(self) -> None:
        reached = Counter([LOST, FIRST, FIRST._replace(epoch=5), SECOND])
        self.ledger = StepLedger([Charge(LOST, 7), Charge(FIRST, 11), Charge(SECOND, 13)], reached)
        self.steps: list[dict[str, Any]] = [
            {"name": "ask", "epoch": 3, "result": 1, "cost": {"tokens": 11}},
            {"name": "sleep", "epoch": 3},
            {"name": "ask", "epoch": 5, "result": 2, "cost": {"tokens": 13}},
        ]
        self.task: dict[str, Any] = {"id": "t", "status": "completed", "result": [1, 2]}
        self.settle(24 + ESTIMATE, ESTIMATE)

    def settle(self, tokens: int, unrecorded: int) -> None:
        self.task["steps"] = {"cost": {"tokens": tokens}, "cost_unrecorded": {"tokens": unrecorded}}
        self.budget = {"spent": tokens, "reserved": 0}

    def judge(self) -> Counts:
        return judge(self.ledger, [Ended(self.task, self.steps)], {"t": ["one", "two"]}, self.budget)


def test_a_lost_call_costs_its_estimate() -> None:
    counts = Run().judge()
    assert (counts["calls_recorded"], counts["calls_lost"], counts["calls_in_doubt"], counts["tokens"]) == (2, 1, 0, 124)


def test_a_call_that_never_reached_the_provider_costs_one_estimate_or_nothing() -> None:
    run = Run()
    run.ledger.reached[SECOND._replace(epoch=3)] += 1
    for estimates in (1, 2):
        run.settle(24 + estimates * ESTIMATE, estimates * ESTIMATE)
        assert run.judge()["calls_in_doubt"] == 1
    run.settle(24 + 3 * ESTIMATE, 3 * ESTIMATE)
    with pytest.raises(Violation, match="settled 324"):
        run.judge()


def test_a_lost_call_without_an_estimate_costs_nothing() -> None:
    run, plain = Run(), Try("t", PLAIN, 3)
    run.ledger.reached[plain] += 1
    run.ledger.charges.append(Charge(plain, 17))
    assert run.judge()["calls_lost"] == 2
    run.settle(24 + 2 * ESTIMATE, 2 * ESTIMATE)
    with pytest.raises(Violation, match="settled 224"):
        run.judge()


def test_a_cancelled_call_need_not_count_as_unrecorded() -> None:
    run = Run()
    run.ledger.interrupted.add(LOST)
    run.settle(24 + ESTIMATE, 0)
    assert run.judge()["calls_lost"] == 1


@pytest.mark.parametrize(
    ("bug", "words"),
    [
        (lambda run: run.ledger.charges.append(Charge(FIRST._replace(epoch=5), 1)), "ran again"),
        (lambda run: run.ledger.charges.append(Charge(FIRST, 1)), "ran again"),
        (lambda run: run.steps.append(run.steps[0]), "ran again"),
        (lambda run: run.steps[0].update(result=0), "that call was"),
        (lambda run: run.steps[0].update(cost={"tokens": ESTIMATE}), "charged 11"),
        (lambda run: run.task.update(status="waiting"), "is waiting"),
        (lambda run: run.task.update(result=[0, 2]), "has the result"),
        (lambda run: run.ledger.reached.update([Try("twin", "one", 1)]), "no parent awaits"),
        (lambda run: run.settle(24, 0), "settled 24"),
        (lambda run: run.settle(24 + 7, 7), "settled 31"),
        (lambda run: run.settle(24 + 11 + ESTIMATE, ESTIMATE), "settled 135"),
        (lambda run: run.settle(24 + 2 * ESTIMATE, 2 * ESTIMATE), "settled 224"),
        (lambda run: run.settle(24 + ESTIMATE, 0), "as unrecorded"),
        (lambda run: run.budget.update(spent=24), "their budget"),
        (lambda run: run.budget.update(reserved=ESTIMATE), "their budget"),
    ],
)
def test_each_bug_is_a_violation(bug: Callable[[Run], None], words: str) -> None:
    run = Run()
    bug(run)
    with pytest.raises(Violation, match=words):
        run.judge()
