"""Tests the rules that can hold back a task even when agents are free: concurrency keys, rate limits and gangs."""

import sys
from pathlib import Path

import numpy as np
import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.policy import Decisions, Policy

SECOND_US = 1_000_000


def begin(slots: int, agents: int = 1, **told: list[dict]) -> tuple[Policy, FakeBatch]:
    batch = FakeBatch(
        reset=True,
        told_classes=[class_told(0), class_told(1, task_type="other")],
        told_agents=[agent_told(number, resources=[["slots", slots]]) for number in range(agents)],
        **told,
    )
    return Policy(), batch


def numbers(decisions: Decisions | None) -> list[int]:
    """Returns the task numbers of a slice, in order."""
    if decisions is None:
        return []
    ids = [decisions.task_ids[at : at + 16] for at in range(0, len(decisions.task_ids), 16)]
    known = {task_id(number): number for number in range(100)}
    return [known[one] for one in ids]


def told(op: str, *tasks: int, **fields: int) -> FakeBatch:
    batch = FakeBatch()
    for task in tasks:
        batch.add(op, task, **fields)
    return batch


def test_tasks_at_their_concurrency_limit_wait_outside_the_queue() -> None:
    """Two of five tasks may run. The others do not block a later task, and become eligible as running tasks finish."""
    policy, batch = begin(8, told_limits=[{"limit": 1, "key": 1, "max": 2}])
    for number in range(5):
        batch.add("ready", number, limit=1, order=number)
    batch.add("ready", 9, order=9)
    policy.apply(batch, 0)
    assert sorted(numbers(policy.decide(0))) == [0, 1, 9]
    assert policy.decide(0) is None
    assert policy.view.queue.cell[col.ACTIVE_COUNT] == 0, "no task should be left in the active queue"
    assert policy.view.queued == 3
    policy.apply(told("taken", 0, 1, 9, agent=0), 0)
    assert policy.decide(0) is None
    policy.apply(told("freed", 0, agent=0, run_us=10, success=1), 10)
    assert numbers(policy.decide(10)) == [2]
    policy.apply(told("gone", 3, 4), 10)
    policy.apply(told("freed", 1, agent=0, run_us=10, success=1), 10)
    assert policy.decide(10) is None
    assert policy.view.queued == 0


def test_each_task_counts_the_key_against_its_own_maximum() -> None:
    policy, batch = begin(8, told_limits=[{"limit": 1, "key": 1, "max": 1}, {"limit": 2, "key": 1, "max": 3}])
    batch.add("ready", 0, limit=1, order=0)
    batch.add("ready", 1, limit=1, order=1)
    batch.add("ready", 2, limit=2, order=2)
    batch.add("ready", 3, limit=2, order=3)
    batch.add("ready", 4, limit=2, order=4)
    policy.apply(batch, 0)
    assert numbers(policy.decide(0)) == [0, 2, 3]


def test_rate_limited_tasks_start_one_interval_apart() -> None:
    """At 60 per minute, one task starts each second. The test advances the clock only by the policy's idle time."""
    policy, batch = begin(8)
    policy.apply(batch, 0)
    batch = FakeBatch(told_limits=[{"limit": 1, "rate": 1, "per_minute": 60}])
    for number in range(3):
        batch.add("ready", number, limit=1, order=number)
    policy.apply(batch, 0)
    now, found = 0, []
    while len(found) < 3:
        started = numbers(policy.decide(now))
        found += [(now, task) for task in started]
        if not started:
            now += policy.idle_ms(now) * 1000
    assert found == [(0, 0), (SECOND_US, 1), (2 * SECOND_US, 2)]


def test_a_new_leader_waits_one_interval_before_starting_a_rate_limited_task() -> None:
    policy, batch = begin(8, told_limits=[{"limit": 1, "rate": 1, "per_minute": 60}])
    batch.add("ready", 0, limit=1)
    policy.apply(batch, 5 * SECOND_US)
    assert policy.decide(5 * SECOND_US) is None
    assert numbers(policy.decide(6 * SECOND_US)) == [0]


def test_a_gang_starts_whole_or_not_at_all() -> None:
    """Nothing starts while only three of four members are ready. When the fourth arrives, all start in one slice."""
    policy, batch = begin(2, agents=2, told_gangs=[{"gang": 1, "size": 4}])
    for number in range(3):
        batch.add("ready", number, gang=1)
    policy.apply(batch, 0)
    assert policy.decide(0) is None
    policy.apply(told("ready", 3, gang=1), 0)
    decisions = policy.decide(0)
    assert sorted(numbers(decisions)) == [0, 1, 2, 3]
    assert decisions is not None and sorted(np.frombuffer(decisions.agents, np.uint32).tolist()) == [0, 0, 1, 1]
    policy.requeue(decisions)
    assert sorted(numbers(policy.decide(0))) == [0, 1, 2, 3], "a requeued gang should be placed again"


def test_a_gang_at_the_head_of_the_queue_reserves_free_slots() -> None:
    """A gang of two is first in the queue and one of two slots is busy, so a later task may not take the free slot."""
    policy, batch = begin(1, agents=2, told_gangs=[{"gang": 1, "size": 2}])
    batch.add("taken", 9, agent=0)
    batch.add("ready", 0, gang=1, order=0)
    batch.add("ready", 1, gang=1, order=0)
    batch.add("ready", 5, klass=1, order=5)
    policy.apply(batch, 0)
    assert policy.decide(0) is None
    leased = policy.view.fleet.agents.leased[:2, 0].tolist()
    assert leased == [1, 0], "a reservation must not stay leased between slices"
    policy.apply(told("freed", 9, agent=0, run_us=5, success=1), 5)
    assert sorted(numbers(policy.decide(5))) == [0, 1]


@pytest.mark.parametrize("klass", [0, 1])
def test_a_gang_that_can_never_fit_holds_up_nobody(klass: int) -> None:
    policy, batch = begin(1, agents=2, told_gangs=[{"gang": 1, "size": 3}])
    for number in range(3):
        batch.add("ready", number, gang=1, order=0)
    batch.add("ready", 5, klass=klass, order=5)
    policy.apply(batch, 0)
    assert numbers(policy.decide(0)) == [5]


def test_a_gang_that_lost_a_member_waits_for_another() -> None:
    """Whichever member leaves, including the gang's leader, the others start when a new member arrives."""
    for leaver in range(3):
        policy, batch = begin(4, told_gangs=[{"gang": 1, "size": 3}])
        for number in range(3):
            batch.add("ready", number, gang=1)
        batch.add("gone", leaver)
        policy.apply(batch, 0)
        assert policy.decide(0) is None
        policy.apply(told("ready", 7, gang=1), 0)
        assert sorted(numbers(policy.decide(0))) == sorted({0, 1, 2, 7} - {leaver})
        assert policy.view.queued == 0 and policy.view.pending == 3


def test_a_task_close_to_its_deadline_moves_up_one_priority_class() -> None:
    """The last task has a deadline in 4 s and a p90 of about 1.5 s. It moves to the front when less than 3 s remain."""
    policy, batch = begin(1)
    for number in range(5):
        batch.add("ready", number, order=number, ready=1)
    batch.add("ready", 8, order=8, ready=1, deadline=4 * SECOND_US)
    policy.apply(batch, 0)
    policy.requeue(policy.decide(0))
    assert policy.idle_ms(0) == 100, "the policy should wake up to check deadlines"
    policy.forecast_deadlines(SECOND_US // 10)
    assert policy.idle_ms(SECOND_US // 10) == 1, "the policy should then wake up to promote tasks"
    assert numbers(policy.decide(SECOND_US // 5)) == [0]
    policy.apply(told("freed", 0, agent=0, run_us=SECOND_US, success=1), 2 * SECOND_US)
    assert numbers(policy.decide(2 * SECOND_US)) == [8]
    assert policy.view.tasks.priority[policy.view.tasks.state == col.PENDING].tolist() == [5]


def test_a_critical_task_keeps_its_reservation_until_it_starts() -> None:
    """The critical task needs both slots and one is busy. Longer tasks may not take the free slot, even if their lane is next."""
    policy, batch = begin(2)
    batch.told_classes.append(class_told(2, resources=[["slots", 2]]))
    batch.add("taken", 9, agent=0, expected=SECOND_US // 2)
    batch.add("ready", 1, klass=2, priority=9)
    policy.apply(batch, 0)
    assert policy.decide(0) is None
    policy.view.shares.accounts.used[0, col.CRITICAL] = 1e18
    policy.apply(told("ready", 2, 3, priority=5), 0)
    assert policy.decide(0) is None
    policy.apply(told("freed", 9, agent=0, run_us=5, success=1), 5)
    policy.view.shares.accounts.used[0, col.CRITICAL] = 0
    assert numbers(policy.decide(5)) == [1]
    assert policy.view.queue.cell[col.RESERVED_COUNT] == 0


def test_two_gangs_with_the_same_id_both_start():
    policy, batch = begin(4, told_gangs=[{"gang": 1, "size": 2}])
    for number in range(4):
        batch.add("ready", number, gang=1)
    policy.apply(batch, 0)
    assert sorted(numbers(policy.decide(0)) + numbers(policy.decide(0))) == [0, 1, 2, 3]


def test_a_gang_of_the_largest_size_fits_exactly():
    """Half of the members need the agents that the other half would take first."""
    agents = [agent_told(n, resources=[["slots", 1]], task_types=["t", "other"] if n < 32 else ["t"]) for n in range(64)]
    policy, batch = begin(1, told_gangs=[{"gang": 1, "size": 64}])
    batch.told_agents = agents
    for number in range(64):
        batch.add("ready", number, gang=1, klass=int(number < 32))
    policy.apply(batch, 0)
    assert len(numbers(policy.decide(0))) == 64


@pytest.mark.parametrize("shares", [(600, 600, 600), (600, 700, 600)])
def test_a_gang_that_fits_no_set_of_devices_holds_up_nobody(shares):
    policy, batch = begin(3, told_gangs=[{"gang": 1, "size": 3}])
    batch.told_agents = [agent_told(0, resources=[["slots", 3], ["gpu", 2000], ["gpu/device", 1000]])]
    for number, share in enumerate(shares):
        batch.told_classes.append(class_told(2 + number, resources=[["slots", 1], ["gpu", share]]))
        batch.add("ready", number, klass=2 + number, gang=1, priority=5)
    batch.add("ready", 9)
    policy.apply(batch, 0)
    assert numbers(policy.decide(0)) == [9]


def test_a_short_task_uses_the_seats_of_a_gang_that_must_wait_for_another_agent():
    policy, batch = begin(1, told_gangs=[{"gang": 1, "size": 2}])
    batch.told_agents = [agent_told(n, resources=[["slots", 1]], task_types=[name]) for n, name in enumerate(("t", "other"))]
    batch.add("taken", 9, agent=0, expected=100 * SECOND_US)
    batch.add("ready", 0, klass=0, gang=1, priority=5)
    batch.add("ready", 1, klass=1, gang=1, priority=5)
    batch.add("ready", 2, klass=1, expected=200 * SECOND_US)
    policy.apply(batch, 0)
    assert policy.decide(0) is None
    policy.apply(told("ready", 3, klass=1, expected=SECOND_US), 0)
    assert numbers(policy.decide(0)) == [3]


def test_tasks_without_a_measured_run_time_share_by_their_weights():
    policy, batch = begin(1)
    for number in range(100):
        batch.add("ready", number, priority=8 if number < 50 else -5, order=number)
    policy.apply(batch, 0)
    started = []
    for turn in range(40):
        started += numbers(policy.decide(turn * 20_000))
        # One slow report gives one task a measured time, which must not outweigh all the others.
        policy.apply(told("freed", started[-1], agent=0, run_us=1 if turn else 20_000, success=1), (turn + 1) * 20_000)
    assert sum(number < 50 for number in started) == 32
