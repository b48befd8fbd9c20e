"""Tracks the recent failures of each agent by task type, and pauses an agent for a type that it keeps failing.

A broken agent fails quickly and therefore always has room. A lower score would not keep it from taking the whole queue while the
working agents are busy. `match_kernels` ignores a pause if no other agent can run the task.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import HELD, I8, I64, NOT_RETRYABLE, U16, U64, Tasks
from taskquorum_server.scheduling.prediction import Runs

STREAK_MIN: Final = 3
STREAK_MAX: Final = 20
"""An agent is paused after STREAK_MIN failed tasks in a row. Some types fail often on every agent, so the number rises to twice
the longest streak that has ended in a success, up to STREAK_MAX.

A failure that rules out a retry usually means bad input. Before STREAK_MAX, it counts only if another agent has succeeded since
the streak began, or is getting further with such a task.
"""
PAUSE_FIRST_US: Final = 5_000_000
PAUSE_MAX_US: Final = 60_000_000
OUTCOME_WEIGHT: Final = 1 / 8
"""Weight of the newest outcome in an agent's success rate."""
SCORED_US: Final = 60_000_000
"""An agent gets its full score back after this time without a failure, so that it wins a task again."""
REMEMBERED_US: Final = 600_000_000
RECORDS_MAX: Final = 4_096
FURTHER_US: Final = 50_000
"""An attempt has got further than a failed one if it has run twice as long, plus this time."""


def are_alone_in_failing(t: Tasks, failed: Runs, agents: I64, now_us: int) -> NDArray[np.bool_]:
    """Returns, for each failed attempt, whether other agents are getting further with tasks of its class while its own is not."""
    held = np.flatnonzero(t.state == HELD)
    found = np.zeros(agents.size, np.bool_)
    for klass, agent in set(zip(failed.klass.tolist(), agents.tolist(), strict=True)):
        these = (failed.klass == klass) & (agents == agent)
        further = held[(t.klass[held] == klass) & (now_us - t.since[held] > 2 * failed.held[these].max() + FURTHER_US)]
        found[these] = further.size > 0 and agent not in t.agent[further]
    return found


@dataclass(slots=True)
class _Record:
    success_rate: float = 1.0
    streak: set[bytes] = field(default_factory=set)
    """The tasks that have failed since the last success. The attempts of one bad task count once."""
    suspicious: set[bytes] = field(default_factory=set)
    """The tasks in `streak` whose failure counts towards a pause."""
    successes_before: int = 0
    """The number of the type's successes when the streak began."""
    failed_at_us: int = 0
    pause_us: int = 0
    paused_until_us: int = 0


class Reliability:
    """Has a record for each pair of a task type and an agent that has failed it recently."""

    def __init__(self) -> None:
        self._records: dict[tuple[int, int], _Record] = {}
        self._streak_limits: dict[int, int] = {}
        self._successes: Counter[int] = Counter()
        self._due_us: int | None = None

    def observe(self, ids: U64, task_types: I64, agents: I64, successes: I8, flags: U16, now_us: int) -> None:
        """Adds finished attempts, one per array element."""
        if not self._records and 0 not in successes.tobytes():
            return
        for at, (task_type, agent, success) in enumerate(
            zip(task_types.tolist(), agents.tolist(), successes.tolist(), strict=True)
        ):
            if not success:
                self._add_failure(ids[at].tobytes(), task_type, agent, not flags[at] & NOT_RETRYABLE, now_us)
                continue
            self._successes[task_type] += 1
            if (record := self._records.get((task_type, agent))) is not None:
                self._add_success(task_type, record)

    def _add_failure(self, task_id: bytes, task_type: int, agent: int, is_retryable: bool, now_us: int) -> None:
        # Inserting the record again keeps the records in the order of their latest failures.
        record = self._records[task_type, agent] = self._records.pop((task_type, agent), _Record())
        if len(self._records) > RECORDS_MAX:
            del self._records[next(iter(self._records))]
        record.success_rate *= 1 - OUTCOME_WEIGHT
        record.failed_at_us = now_us
        if not record.streak:
            record.successes_before = self._successes[task_type]
        if len(record.streak) < STREAK_MAX:
            record.streak.add(task_id)
            if is_retryable or self._successes[task_type] > record.successes_before:
                record.suspicious.add(task_id)
        self._due_us = self._due_us or 0
        is_failing = len(record.suspicious) >= self._streak_limits.get(task_type, STREAK_MIN) or len(record.streak) == STREAK_MAX
        if is_failing and now_us >= record.paused_until_us:
            record.pause_us = min(max(PAUSE_FIRST_US, 2 * record.pause_us), PAUSE_MAX_US)
            record.paused_until_us = now_us + record.pause_us
            self._due_us = 0

    def _add_success(self, task_type: int, record: _Record) -> None:
        record.success_rate += (1 - record.success_rate) * OUTCOME_WEIGHT
        if 2 * len(record.suspicious) > self._streak_limits.get(task_type, STREAK_MIN):
            self._streak_limits[task_type] = min(2 * len(record.suspicious), STREAK_MAX)
        if record.pause_us:
            self._due_us = 0
        record.streak.clear()
        record.suspicious.clear()
        record.pause_us = record.paused_until_us = 0

    def forget(self, agent: int) -> None:
        self._records = {key: record for key, record in self._records.items() if key[1] != agent}
        self._due_us = 0

    def table(self, now_us: int) -> I64 | None:
        """Returns new content for `Match.records`, or None if none is due. Only a change of a pause is due immediately."""
        if self._due_us is None or now_us < self._due_us:
            return None
        self._records = {key: record for key, record in self._records.items() if now_us < record.failed_at_us + REMEMBERED_US}
        self._due_us = now_us + k.LEARNED_EVERY_US if self._records else None
        rows = [
            (*key, round(record.success_rate * k.SCALE / k.QUANTUM) * k.QUANTUM, now_us < record.paused_until_us)
            for key, record in self._records.items()
            if now_us < record.failed_at_us + SCORED_US
        ]
        return np.array(sorted(rows), np.int64).reshape(-1, 4)
