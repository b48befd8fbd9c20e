"""Tracks the recent failures of each agent by task type, and pauses an agent for a type that it keeps failing.

Failures are counted for each tenant, because their cause can be the tenant's own, such as a bad API key. An agent is paused for
all tenants only if several tenants' tasks have failed on it, with no success in between.

A broken agent fails quickly and therefore always has room. A lower score would not keep it from taking the whole queue while the
working agents are busy. `match_kernels` ignores a pause if no other agent can run the task.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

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
PAUSE_FAILING_OTHERS_US: Final = 30_000_000
"""The first pause is longer if other tenants' tasks fail too, because the agent is then the likely cause."""
PAUSE_MAX_US: Final = 60_000_000
OUTCOME_WEIGHT: Final = 1 / 8
"""Weight of the newest outcome in an agent's success rate."""
SCORED_US: Final = 60_000_000
"""An agent gets its full score back after this time without a failure, so that it wins a task again."""
REMEMBERED_US: Final = 600_000_000
RECORDS_MAX: Final = 8_192
FURTHER_US: Final = 50_000
"""An attempt has got further than a failed one if it has run twice as long, plus this time."""
ALL_TENANTS: Final = -1
"""Replaces the tenant's index in the record that covers all tenants. That record's streak counts tenants instead of tasks."""


def are_alone_in_failing(t: Tasks, failed: Runs, agents: I64, now_us: int) -> NDArray[np.bool_]:
    """Returns, for each failed attempt, whether other agents are getting further with tasks of its class while its own is not."""
    held = np.flatnonzero(t.state == HELD)
    found = np.zeros(agents.size, np.bool_)
    for klass, agent in set(zip(failed.klass.tolist(), agents.tolist(), strict=True)):
        these = (failed.klass == klass) & (agents == agent)
        further = held[(t.klass[held] == klass) & (now_us - t.since[held] > 2 * failed.held[these].max() + FURTHER_US)]
        found[these] = further.size > 0 and agent not in t.agent[further]
    return found


class _Work(NamedTuple):
    """The tasks whose failures are counted together."""

    task_type: int
    tenant: int


@dataclass(slots=True)
class _Record:
    success_rate: float = 1.0
    streak: set[bytes | int] = field(default_factory=set)
    """The tasks (or tenants) that have failed since the last success. The attempts of one bad task count once."""
    suspicious: set[bytes | int] = field(default_factory=set)
    """The members of `streak` whose failure counts towards a pause."""
    attempts: int = 0
    """The number of retryable failures since the last success."""
    tasks: set[bytes] = field(default_factory=set)
    """Up to STREAK_MAX of the tasks with those failures."""
    successes_before: int = 0
    """The number of the work's successes when the streak began."""
    failed_at_us: int = 0
    pause_us: int = 0
    paused_until_us: int = 0


class Reliability:
    """Has a record for each task type, tenant and agent with a recent failure, and another for all tenants together."""

    def __init__(self) -> None:
        self._records: dict[tuple[_Work, int], _Record] = {}
        self._streak_limits: dict[_Work, int] = {}
        self._successes: Counter[_Work] = Counter()
        self._due_us: int | None = None

    def observe(self, ids: U64, task_types: I64, tenants: I64, agents: I64, successes: I8, flags: U16, now_us: int) -> None:
        """Adds finished attempts, one per array element."""
        if not self._records and 0 not in successes.tobytes():
            return
        attempts = zip(task_types.tolist(), tenants.tolist(), agents.tolist(), successes.tolist(), strict=True)
        for at, (task_type, tenant, agent, success) in enumerate(attempts):
            own = _Work(task_type, tenant)
            shared = _Work(task_type, ALL_TENANTS)
            if success:
                self._add_success(own, agent)
                self._add_success(shared, agent)
            else:
                is_retryable = not flags[at] & NOT_RETRYABLE
                self._add_failure(shared, agent, ids[at].tobytes(), tenant, is_retryable, now_us)
                self._add_failure(own, agent, ids[at].tobytes(), tenant, is_retryable, now_us)

    def _add_failure(self, work: _Work, agent: int, task_id: bytes, tenant: int, is_retryable: bool, now_us: int) -> None:
        failed = tenant if work.tenant == ALL_TENANTS else task_id
        # Inserting the record again keeps the records in the order of their latest failures.
        record = self._records[work, agent] = self._records.pop((work, agent), _Record())
        if len(self._records) > RECORDS_MAX:
            del self._records[next(iter(self._records))]
        record.success_rate *= 1 - OUTCOME_WEIGHT
        record.failed_at_us = now_us
        if not record.streak:
            record.successes_before = self._successes[work]
        if len(record.streak) < STREAK_MAX:
            record.streak.add(failed)
            if is_retryable or self._successes[work] > record.successes_before:
                record.suspicious.add(failed)
        record.attempts += is_retryable
        if is_retryable and len(record.tasks) < STREAK_MAX:
            record.tasks.add(task_id)
        self._due_us = self._due_us or 0
        is_failing = len(record.suspicious) >= self._streak_limits.get(work, STREAK_MIN) or len(record.streak) == STREAK_MAX
        fails_others_too = self._fails_others_too(work, agent)
        if (is_failing or fails_others_too) and now_us >= record.paused_until_us:
            least_us = PAUSE_FAILING_OTHERS_US if fails_others_too else PAUSE_FIRST_US
            record.pause_us = min(max(least_us, 2 * record.pause_us), PAUSE_MAX_US)
            record.paused_until_us = now_us + record.pause_us
            self._due_us = 0
            if work.tenant == ALL_TENANTS:
                # Otherwise the failures of a single tenant would renew this pause.
                record.streak.clear()
                record.suspicious.clear()

    def _fails_others_too(self, work: _Work, agent: int) -> bool:
        """Returns whether the agent has failed this tenant twice, and enough tasks for a pause if other tenants' count too."""
        own = self._records[work, agent]
        shared = self._records.get((_Work(work.task_type, ALL_TENANTS), agent), own)
        return own.attempts >= 2 and len(shared.tasks) > len(own.tasks) and len(shared.tasks) >= STREAK_MIN

    def _add_success(self, work: _Work, agent: int) -> None:
        self._successes[work] += 1
        record = self._records.get((work, agent))
        if record is None:
            return
        record.success_rate += (1 - record.success_rate) * OUTCOME_WEIGHT
        if 2 * len(record.suspicious) > self._streak_limits.get(work, STREAK_MIN):
            self._streak_limits[work] = min(2 * len(record.suspicious), STREAK_MAX)
            if len(self._streak_limits) > RECORDS_MAX:
                del self._streak_limits[next(iter(self._streak_limits))]
        if record.pause_us:
            self._due_us = 0
        record.streak.clear()
        record.suspicious.clear()
        record.tasks.clear()
        record.attempts = 0
        record.pause_us = record.paused_until_us = 0

    def forget(self, agent: int) -> None:
        self._records = {key: record for key, record in self._records.items() if key[1] != agent}
        self._due_us = 0

    def table(self, now_us: int) -> I64 | None:
        """Returns new content for `Match.records`, or None if none is due. Only a change of a pause is due immediately."""
        if self._due_us is None or now_us < self._due_us:
            return None
        self._records = {key: record for key, record in self._records.items() if now_us < record.failed_at_us + REMEMBERED_US}
        self._successes = Counter({work: self._successes[work] for work, _ in self._records})
        self._due_us = now_us + k.LEARNED_EVERY_US if self._records else None
        rates: dict[tuple[int, int], int] = {}
        paused_for: defaultdict[tuple[int, int], set[int]] = defaultdict(set)
        for (work, agent), record in self._records.items():
            if work.tenant == ALL_TENANTS and now_us < record.failed_at_us + SCORED_US:
                rates[work.task_type, agent] = round(record.success_rate * k.SCALE / k.QUANTUM) * k.QUANTUM
            if now_us < record.paused_until_us:
                paused_for[work.task_type, agent].add(work.tenant)
        rows = []
        for pair, rate in rates.items():
            tenants = {ALL_TENANTS} if ALL_TENANTS in paused_for[pair] else paused_for[pair]
            rows += [(*pair, rate, tenant) for tenant in tenants or {0}]
        return np.array(sorted(rows), np.int64).reshape(-1, 4)
