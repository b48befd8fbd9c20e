"""What agents without room fetch ahead: which task, where, and that it holds nothing up."""

import sys
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.policy import Decisions, Policy

SECOND_US = 1_000_000


def full(agents: int, slots: int = 1, **fields: object) -> tuple[Policy, FakeBatch]:
    """Agents that can fetch ahead and hold as many tasks as they have slots, from 100 on."""
    told = [agent_told(number, resources=[["slots", slots]], **{"prefetch": 1, **fields}) for number in range(agents)]
    batch = FakeBatch(reset=True, told_classes=[class_told(0), class_told(1, resources=[["slots", 2]])], told_agents=told)
    for number in range(agents * slots):
        batch.add("taken", 100 + number, agent=number // slots)
    return Policy(), batch


def pairs(found: Decisions | None) -> list[tuple[int, int]]:
    """(task, agent) of each decision."""
    if found is None:
        return []
    known = {task_id(number): number for number in range(200)}
    ids = [known[found.task_ids[at : at + 16]] for at in range(0, len(found.task_ids), 16)]
    return list(zip(ids, np.frombuffer(found.agents, np.uint32).tolist(), strict=True))


def ahead(policy: Policy, batch: FakeBatch, now: int = SECOND_US) -> list[tuple[int, int]]:
    policy.apply(batch, 0)
    assert policy.decide(now) is None
    return pairs(policy.prefetch(now))


def test_one_task_an_agent_goes_ahead_and_the_first_in_line_first() -> None:
    policy, batch = full(2)
    for task in (1, 2, 3):
        batch.add("ready", task, order=task, ready=task, flags=col.IDEMPOTENT)
    found = ahead(policy, batch)
    assert {task for task, _ in found} == {1, 2} and {agent for _, agent in found} == {0, 1}
    assert policy.prefetch(SECOND_US) is None, "each has one"
    assert policy.view.queued == 1 and policy.view.pending == 0
    assert policy.view.fleet.agents.leased[:2, 0].tolist() == [1, 1], "they take nothing"


def test_an_agent_with_room_gets_the_task_that_waited_longest_whoever_has_it() -> None:
    """1 is at hand on one agent, 2 waits. Another agent registers: it gets 1, then 2 may be fetched ahead in its place."""
    policy, batch = full(1)
    batch.add("ready", 1, order=1, ready=1, flags=col.IDEMPOTENT)
    batch.add("ready", 2, order=2, ready=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(1, 0)]
    policy.apply(FakeBatch(told_agents=[agent_told(1, resources=[["slots", 1]])]), 0)
    assert pairs(policy.decide(SECOND_US)) == [(1, 1)]
    assert policy.decide(SECOND_US) is None
    assert pairs(policy.prefetch(SECOND_US)) == [(2, 0)]


def test_a_task_that_began_where_it_was_at_hand_is_followed_by_the_next() -> None:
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


def test_what_could_hold_something_up_is_not_fetched_ahead() -> None:
    """Each of these is first in line, and the plain task behind it must not pass it."""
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


def test_agents_that_do_not_know_how_or_are_far_from_an_end_fetch_nothing() -> None:
    policy, batch = full(1, prefetch=0)
    batch.add("ready", 1, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == []
    policy, batch = full(1)
    for task in range(50, 55):
        batch.rows[:0] = [{"op": "taken", "task": task}, {"op": "freed", "task": task, "run_us": 3_600 * SECOND_US, "success": 1}]
    batch.add("ready", 1, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [], "such tasks take an hour, and this one has run for a second"


def test_a_new_leader_learns_who_has_what_at_hand() -> None:
    """1 is at hand on agent 0, as the log says: it is not given to agent 1 as well, nor 2 to agent 0."""
    policy, batch = full(2)
    batch.add("ready", 1, order=1, agent=0, flags=col.IDEMPOTENT | col.AHEAD)
    batch.add("ready", 2, order=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(2, 1)]
    back = FakeBatch()
    back.add("ready", 1, order=1, epoch=1, flags=col.IDEMPOTENT)
    policy.apply(back, 0)
    assert pairs(policy.prefetch(SECOND_US)) == [(1, 0)], "it was recalled"


def test_without_room_a_task_that_is_cancelled_leaves_its_agent_free_for_another() -> None:
    policy, batch = full(1)
    batch.add("ready", 1, order=1, flags=col.IDEMPOTENT)
    batch.add("ready", 2, order=2, flags=col.IDEMPOTENT)
    assert ahead(policy, batch) == [(1, 0)]
    gone = FakeBatch()
    gone.add("gone", 1)
    policy.apply(gone, 0)
    assert pairs(policy.prefetch(SECOND_US)) == [(2, 0)]
    assert policy.view.queued == 0
