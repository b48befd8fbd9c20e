"""Tests which tasks are prefetched by agents without a free slot, and that prefetching never delays another task."""

import sys
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.policy import Decisions, Policy

SECOND_US = 1_000_000


def full(agents: int, slots: int = 1, **fields: object) -> tuple[Policy, FakeBatch]:
    """Creates agents that support prefetching and whose slots are all occupied, by tasks numbered from 100."""
    told = [agent_told(number, resources=[["slots", slots]], **{"prefetch": 1, **fields}) for number in range(agents)]
    batch = FakeBatch(reset=True, told_classes=[class_told(0), class_told(1, resources=[["slots", 2]])], told_agents=told)
    for number in range(agents * slots):
        batch.add("taken", 100 + number, agent=number // slots)
    return Policy(), batch


def pairs(found: Decisions | None) -> list[tuple[int, int]]:
    """Returns the (task, agent) of each decision."""
    if found is None:
        return []
    known = {task_id(number): number for number in range(200)}
    ids = [known[found.task_ids[at : at + 16]] for at in range(0, len(found.task_ids), 16)]
    return list(zip(ids, np.frombuffer(found.agents, np.uint32).tolist(), strict=True))


def ahead(policy: Policy, batch: FakeBatch, now: int = SECOND_US) -> list[tuple[int, int]]:
    policy.apply(batch, 0)
    assert policy.decide(now) is None
    return pairs(policy.prefetch(now))


def test_each_agent_prefetches_one_task_in_queue_order() -> None:
    policy, batch = full(2)
    for task in (1, 2, 3):
        batch.add("ready", task, order=task, ready=task, flags=col.IDEMPOTENT)
    found = ahead(policy, batch)
    assert {task for task, _ in found} == {1, 2} and {agent for _, agent in found} == {0, 1}
    assert policy.prefetch(SECOND_US) is None, "each agent already has a prefetched task"
    assert policy.view.queued == 1 and policy.view.pending == 0
    assert policy.view.fleet.agents.leased[:2, 0].tolist() == [1, 1], "prefetched tasks must not lease slots"


def test_a_free_agent_gets_the_oldest_task_even_if_another_agent_prefetched_it() -> None:
    """A new agent gets task 1, which the busy agent had prefetched. The busy agent can then prefetch task 2."""
    policy, batch = full(1)
    batch.add("ready", 1, order=1, ready=1, flags=col.IDEMPOTENT)
    batch.add("ready", 2, order=2, ready=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(1, 0)]
    policy.apply(FakeBatch(told_agents=[agent_told(1, resources=[["slots", 1]])]), 0)
    assert pairs(policy.decide(SECOND_US)) == [(1, 1)]
    assert policy.decide(SECOND_US) is None
    assert pairs(policy.prefetch(SECOND_US)) == [(2, 0)]


def test_an_agent_prefetches_the_next_task_when_its_prefetched_task_starts() -> None:
    policy, batch = full(1)
    batch.add("ready", 1, order=1, flags=col.IDEMPOTENT)
    batch.add("ready", 2, order=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(1, 0)]
    begun = FakeBatch()
    begun.add("freed", 100, agent=0, run_us=SECOND_US, success=1)
    begun.add("taken", 1, agent=0, flags=col.IDEMPOTENT)
    policy.apply(begun, SECOND_US)
    assert policy.decide(SECOND_US) is None
    assert pairs(policy.prefetch(2 * SECOND_US)) == [(2, 0)]


def test_a_task_is_not_prefetched_if_that_could_cause_a_delay() -> None:
    """Each of these tasks is first in the queue and cannot be prefetched. The ordinary task behind it must not overtake it."""
    first = [
        {"flags": 0},
        {"priority": 9, "flags": col.IDEMPOTENT},
        {"deadline": 10**12, "flags": col.IDEMPOTENT},
        {"limit": 1, "flags": col.IDEMPOTENT},
        {"gang": 1, "flags": col.IDEMPOTENT},
        {"klass": 1, "flags": col.IDEMPOTENT},
    ]
    for fields in first:
        policy, batch = full(1, slots=2)
        batch.told_limits = [{"limit": 1, "key": 1, "max": 5}]
        batch.told_gangs = [{"gang": 1, "size": 1}]
        batch.add("ready", 1, order=1, **fields)
        batch.add("ready", 2, order=2, priority=-1, flags=col.IDEMPOTENT)
        assert ahead(policy, batch) == [], fields
        assert policy.view.pending == 0 and policy.view.fleet.agents.leased[0, 0] == 2


def test_agents_without_prefetch_support_or_with_long_tasks_prefetch_nothing() -> None:
    policy, batch = full(1, prefetch=0)
    batch.add("ready", 1, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == []
    policy, batch = full(1)
    for task in range(50, 55):
        batch.rows[:0] = [{"op": "taken", "task": task}, {"op": "freed", "task": task, "run_us": 3_600 * SECOND_US, "success": 1}]
    batch.add("ready", 1, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [], "the running task is expected to take an hour and has run for a second"


def test_a_new_leader_learns_which_tasks_are_prefetched() -> None:
    """According to the log, agent 0 has prefetched task 1. So agent 1 does not get task 1, and agent 0 does not get task 2."""
    policy, batch = full(2)
    batch.add("ready", 1, order=1, agent=0, flags=col.IDEMPOTENT | col.AHEAD)
    batch.add("ready", 2, order=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(2, 1)]
    back = FakeBatch()
    back.add("ready", 1, order=1, epoch=1, flags=col.IDEMPOTENT)
    policy.apply(back, 0)
    assert pairs(policy.prefetch(SECOND_US)) == [(1, 0)], "a recalled task can be prefetched again"


def test_cancelling_a_prefetched_task_allows_its_agent_to_prefetch_another() -> None:
    policy, batch = full(1)
    batch.add("ready", 1, order=1, flags=col.IDEMPOTENT)
    batch.add("ready", 2, order=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(1, 0)]
    gone = FakeBatch()
    gone.add("gone", 1)
    policy.apply(gone, 0)
    assert pairs(policy.prefetch(SECOND_US)) == [(2, 0)]
    assert policy.view.queued == 0
