"""Adds up what a run spends, so that a cost counts once even if both the SDK and the task function report it."""

from __future__ import annotations

import threading
from collections.abc import Mapping

from taskquorum.agent.replay.call import DurableCall


class Costs:
    """The costs of one run of a task function. Thread-safe."""

    def __init__(self) -> None:
        self.own: dict[str, int] = {}
        """The cost of the current attempt outside its recorded steps."""
        self._unreported: dict[str, int] = {}
        self._expected_reports: set[tuple[str, int]] = set()
        """The (unit, amount) pairs that the SDK has already charged to finished steps. If the task function passes the same pair
        to `ctx.add_cost`, it is assumed to be reporting the same cost.
        """
        self._lock = threading.Lock()

    def add(self, step: DurableCall | None, amounts: Mapping[str, int], *, is_observed: bool, is_counted: bool) -> bool:
        """Adds a cost to `step`, or to the attempt if `step` is None.

        A cost is either observed by the SDK in a provider's response, or reported with `ctx.add_cost`. Both may describe the same
        request, so only the larger total is charged: 100 observed tokens and 120 reported ones cost 120. `is_counted` means that
        an earlier attempt has already been charged for this cost.

        Returns True if the charge may be too low, because a report was taken as a duplicate of an observed cost with a different
        amount.
        """
        sign = 1 if is_observed else -1
        is_doubtful = False
        with self._lock:
            cost, unreported = (self.own, self._unreported) if step is None else (step.cost, step.unreported)
            for unit, amount in amounts.items():
                covered = max(0, -sign * unreported.get(unit, 0))
                cost[unit] = cost.get(unit, 0) + (0 if is_counted else max(0, amount - covered))
                unreported[unit] = unreported.get(unit, 0) + sign * amount
                if step is None and not is_observed and amount and covered and self._expected_reports:
                    is_doubtful |= amount != covered and (unit, amount) not in self._expected_reports
                if step is not None and step.may_be_reported:
                    around = self._unreported if step.outer is None else step.outer.unreported
                    around[unit] = around.get(unit, 0) + amount
        return is_doubtful

    def expect_report(self, step: DurableCall | None, amounts: Mapping[str, int]) -> None:
        """Remembers a cost that was charged to a finished step, so that reporting it with `ctx.add_cost` does not charge it
        again.

        `step` is the enclosing step that may report it, or None for the task function.
        """
        with self._lock:
            unreported = self._unreported if step is None else step.unreported
            for unit, amount in amounts.items():
                unreported[unit] = max(0, unreported.get(unit, 0)) + amount
            self._expected_reports.update(amounts.items())

    def add_unrecorded(self, amounts: Mapping[str, int]) -> None:
        """Adds the cost of a step execution that was not recorded to the attempt's own cost."""
        with self._lock:
            for unit, amount in amounts.items():
                self.own[unit] = self.own.get(unit, 0) + amount
