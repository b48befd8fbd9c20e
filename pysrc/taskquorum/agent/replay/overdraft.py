"""Decides when a step without an estimate must ask the cluster before it starts, because a budget is overdrawn."""

from __future__ import annotations


class Overdraft:
    """Follows the responses to one attempt's records.

    A function that has been told to stop, by `BudgetExhausted` or a cancellation, gets one chance to save its work. Its steps
    then run until one of them reports a cost.
    """

    def __init__(self) -> None:
        self.stops_steps = False
        self._has_had_chance = False

    def on_recorded(self, *, is_overdrawn: bool, has_paid: bool) -> None:
        if has_paid or not self._has_had_chance:
            self.stops_steps = is_overdrawn

    def allow_saving(self) -> None:
        if not self._has_had_chance:
            self._has_had_chance = True
            self.stops_steps = False
