"""Decides when the policy restarts after a failure, and which tenants' tasks it leaves out.

The first failure causes a plain restart. If the policy soon fails again, a task is probably the cause. All tenants are then left
out and added back by bisection, until only the tenants that cause the failure remain excluded. Those are retried at growing
intervals. This module uses no clock and does no I/O.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

PAUSE_S: Final = 0.05
PAUSE_S_MAX: Final = 5.0
"""Longest pause before a restart. The pause doubles with each failure that cannot be attributed to a tenant."""
TRIAL_S: Final = 1.0
"""If the scheduler runs for this many seconds without failing after excluded tenants were added back, those tenants are not the
cause of the failure.
"""
CALM_S: Final = 60.0
"""A failure that occurs more than this long after the previous one counts as a first failure."""
RETRY_S: Final = 2.0
RETRY_S_MAX: Final = 60.0
"""Longest time for which a tenant's tasks are withheld after they made the scheduler fail. The time doubles with each further
failure.
"""
HOPELESS_FAILURES: Final = 5
"""After this many consecutive scheduler failures that cannot be traced to a tenant's tasks, the node transfers leadership."""


@dataclass
class _Group:
    """Tenants that are suspected of making the scheduler fail. Their tasks are withheld from it until `due_s`."""

    tenants: list[str]
    due_s: float = 0.0
    retry_s: float = RETRY_S


class Recovery:
    """Decides how the policy restarts after a failure. Only the policy thread uses it. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._outside: list[_Group] = []
        self._on_trial: _Group | None = None
        self._deciding_since_s: float | None = None
        self._failed_at_s = float("-inf")
        self._unexplained = 0

    @property
    def left_out(self) -> list[str]:
        """The tenants whose ready tasks must be withheld from the policy."""
        return sorted(tenant for group in self._outside for tenant in group.tenants)

    @property
    def is_hopeless(self) -> bool:
        return self._unexplained >= HOPELESS_FAILURES

    def on_failure(self, tenants: Collection[str], now_s: float) -> float:
        """Records a failure of the policy while it had tasks of `tenants`, and returns the pause before the restart."""
        is_first = now_s - self._failed_at_s > CALM_S
        self._failed_at_s = now_s
        trial, self._on_trial, self._deciding_since_s = self._on_trial, None, None
        if trial is not None:
            self._blame(trial, now_s)
            return PAUSE_S
        self._unexplained = 1 if is_first else self._unexplained + 1
        if not is_first and (suspects := set(tenants).difference(self.left_out)):
            self._blame(_Group(sorted(suspects)), now_s)
        return min(PAUSE_S * 2.0 ** min(self._unexplained - 1, 16), PAUSE_S_MAX)

    def _blame(self, group: _Group, now_s: float) -> None:
        if len(group.tenants) == 1:
            self._outside.append(_Group(group.tenants, now_s + group.retry_s, min(2 * group.retry_s, RETRY_S_MAX)))
        else:
            half = len(group.tenants) // 2
            self._outside += [_Group(group.tenants[:half]), _Group(group.tenants[half:])]

    def on_turn(self, is_deciding: bool, now_s: float) -> bool:
        """Records an iteration in which the scheduler did not fail.

        Returns whether it must restart, because some of the excluded tenants (`left_out`) are now being added back.
        """
        if not is_deciding:
            self._deciding_since_s = None
            return False
        if self._deciding_since_s is None:
            self._deciding_since_s = now_s
        if now_s - self._deciding_since_s < TRIAL_S:
            return False
        self._on_trial = None
        self._unexplained = 0
        group = min(self._outside, key=lambda group: group.due_s, default=None)
        if group is None or group.due_s > now_s:
            return False
        self._outside.remove(group)
        self._on_trial = group
        self._deciding_since_s = None
        return True
