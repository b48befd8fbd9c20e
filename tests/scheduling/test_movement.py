"""Tests when attempts are revoked or cloned for slow progress, priority or a drain, and how late heartbeats are handled."""

import sys
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.failure_detector import FailureDetector
from taskquorum_server.scheduling.movement import (
    DRAINED,
    PREEMPTED,
    REBALANCED,
    STOPPING_EPOCH,
    Revocations,
)
from taskquorum_server.scheduling.policy import Policy

SECOND_US = 1_000_000


def begin(agents: int, slots: int = 1, **fields: object) -> tuple[Policy, FakeBatch]:
    told = [agent_told(number, resources=[["slots", slots]], **fields) for number in range(agents)]
    return Policy(), FakeBatch(reset=True, told_classes=[class_told(0)], told_agents=told)


def items(found: Revocations | None) -> list[tuple[int, int, int]]:
    """Returns the (task, agent, reason) of each revocation."""
    if found is None:
        return []
    known = {task_id(number): number for number in range(100)}
    ids = [known[found.task_ids[at : at + 16]] for at in range(0, len(found.task_ids), 16)]
    return list(zip(ids, np.frombuffer(found.agents, np.uint32).tolist(), found.reasons, strict=True))


def proceed(policy: Policy, paces: dict[int, float], seconds: int, start: int = 0, done: dict[int, float] | None = None) -> list:
    """Reports progress every second until an attempt is revoked, and returns the revocations with their time.

    `paces` gives each task's progress in basis points per second.
    """
    done = done if done is not None else dict.fromkeys(paces, 0.0)
    for now in range((start + 1) * SECOND_US, (start + seconds + 1) * SECOND_US, SECOND_US):
        for task, pace in paces.items():
            done[task] += pace
        batch = FakeBatch(told_progress=[(task, int(bp), col.CHECKPOINTED) for task, bp in done.items()])
        policy.apply(batch, now)
        assert policy.decide(now) is None or policy._movement.has_reservations is False
        found = [(now, item) for item in items(policy.revoke(now))]
        if found:
            return found
    return []


def test_an_attempt_moves_away_from_an_agent_that_has_become_slow() -> None:
    """After 20 s, one of two attempts slows to a quarter of its pace. It is revoked, and the idle agent is reserved for it."""
    policy, batch = begin(3)
    batch.add("taken", 1, agent=0)
    batch.add("taken", 2, agent=1)
    policy.apply(batch, 0)
    done = {1: 0.0, 2: 0.0}
    assert proceed(policy, {1: 100, 2: 100}, 20, done=done) == []
    found = proceed(policy, {1: 25, 2: 100}, 6, start=20, done=done)
    assert [item for _, item in found] == [(1, 0, REBALANCED)]
    now = found[0][0] + SECOND_US // 10
    back = FakeBatch()
    back.add("ready", 7, order=1)
    policy.apply(back, now)
    decisions = policy.decide(now)
    assert decisions is None, "agent 2 should be reserved for task 1"
    back = FakeBatch()
    back.add("freed", 1, agent=0)
    back.add("ready", 1, order=9, ready=now)
    policy.apply(back, now)
    decisions = policy.decide(now)
    assert decisions is not None
    assert (decisions.task_ids, np.frombuffer(decisions.agents, np.uint32).tolist()) == (task_id(1), [2])
    assert np.frombuffer(policy.decide(now).agents, np.uint32).tolist() == [0]


def test_unequal_speeds_and_sizes_move_nothing() -> None:
    policy, batch = begin(6)
    paces = {1: 10.0, 2: 50.0, 3: 200.0}
    for task in paces:
        batch.add("taken", task, agent=task)
    policy.apply(batch, 0)
    assert proceed(policy, paces, 40) == []


def test_a_critical_task_preempts_a_preemptible_batch_task() -> None:
    """Task 1 is not preemptible and task 2 is interactive, so task 3 is preempted. Its slot goes to the critical task."""
    policy, batch = begin(3, slots=1)
    batch.add("taken", 1, agent=0)
    batch.add("taken", 2, agent=1, priority=5, flags=col.PREEMPTIBLE)
    batch.add("taken", 3, agent=2, flags=col.PREEMPTIBLE)
    policy.apply(batch, 0)
    now = 10 * SECOND_US
    waits = FakeBatch()
    waits.add("ready", 8, order=1, ready=now)
    waits.add("ready", 9, order=9, priority=9, ready=now)
    policy.apply(waits, now)
    assert policy.decide(now) is None
    assert items(policy.revoke(now)) == [], "the critical task has only just arrived"
    now += SECOND_US
    assert policy.decide(now) is None
    assert items(policy.revoke(now)) == [(3, 2, PREEMPTED)]
    assert items(policy.revoke(now + SECOND_US)) == []
    freed = FakeBatch()
    freed.add("freed", 3, agent=2)
    freed.add("ready", 3, order=0, ready=now, flags=col.PREEMPTIBLE)
    policy.apply(freed, now)
    assert policy.decide(now).task_ids == task_id(9)


def test_an_urgent_task_preempts_nothing_more_while_its_victim_is_stopping():
    policy, batch = begin(1, slots=2)
    for task in (1, 2):
        batch.add("taken", task, agent=0, flags=col.PREEMPTIBLE)
    batch.add("ready", 9, order=9, priority=9)
    policy.apply(batch, 0)
    [(victim, _, _)] = items(policy.revoke(SECOND_US))
    stopping = FakeBatch()
    stopping.add("freed", victim, agent=0)
    stopping.add("taken", 50, agent=0, epoch=STOPPING_EPOCH)
    stopping.add("ready", victim, order=0, flags=col.PREEMPTIBLE)
    policy.apply(stopping, SECOND_US)
    for now in range(2 * SECOND_US, 10 * SECOND_US, SECOND_US):
        assert (policy.decide(now), policy.revoke(now)) == (None, None)
    stopped = FakeBatch()
    stopped.add("freed", 50, agent=0)
    policy.apply(stopped, now)
    assert policy.decide(now).task_ids == task_id(9)


def test_an_attempt_that_has_just_started_can_be_preempted_without_being_preemptible() -> None:
    policy, batch = begin(1)
    batch.add("taken", 1, agent=0, expected=100 * SECOND_US)
    batch.add("ready", 9, priority=5, ready=1)
    policy.apply(batch, 0)
    now = 9 * SECOND_US
    assert policy.decide(now) is None
    assert items(policy.revoke(now)) == [], "interactive is one class above batch, not two"
    higher = FakeBatch()
    higher.add("gone", 9)
    higher.add("ready", 10, priority=10, ready=1)
    policy.apply(higher, now)
    assert policy.decide(now) is None
    assert items(policy.revoke(now + SECOND_US // 2)) == [(1, 0, PREEMPTED)]


def test_a_drain_moves_attempts_that_cannot_finish_in_time() -> None:
    policy, batch = begin(2, slots=2)
    batch.add("taken", 1, agent=0, expected=10 * SECOND_US)
    batch.add("taken", 2, agent=0, expected=100 * SECOND_US)
    policy.apply(batch, 0)
    drains = agent_told(0, resources=[["slots", 2]], placeable=False, drain_until_us=30 * SECOND_US)
    policy.apply(FakeBatch(told_agents=[drains]), 0)
    assert items(policy.revoke(0)) == [(2, 0, DRAINED)]


def test_an_agent_with_unusually_late_heartbeats_gets_no_work() -> None:
    """An agent that sends heartbeats every 500 ms is suspected after 1.5 s. An agent with irregular heartbeats gets more time."""
    policy, batch = begin(1)
    batch.heartbeat_ms = 500
    batch.told_loads = [(0, (10, 10, 10))]
    batch.add("ready", 1)
    policy.apply(batch, SECOND_US)
    late = SECOND_US + 1_500_000
    assert policy.decide(late) is None
    policy.apply(FakeBatch(heartbeat_ms=500, told_loads=[(0, (10, 10, 10))], load_ages_ms=[100]), late)
    assert len(policy.decide(late)) == 1
    beats, at = FailureDetector(1), 0
    for turn in range(40):
        at += (200_000, 1_800_000)[turn % 2]
        beats.record_heartbeats(np.array([0]), np.array([at]), 500_000)
    assert not beats.suspected(at + 3_000_000)[0] and beats.suspected(at + 9_000_000)[0]


def test_a_straggler_gets_a_clone_on_an_idle_agent() -> None:
    """Tasks of this class take one second, but tasks 1 and 2 have run for nine. Only the idempotent task is cloned, and only
    once.
    """
    policy, batch = begin(4)
    for number in range(20, 30):
        batch.add("taken", number, agent=3)
        batch.add("freed", number, agent=3, run_us=SECOND_US, success=1)
    policy.apply(batch, 0)
    started = FakeBatch()
    started.add("taken", 1, agent=0, epoch=5, flags=col.IDEMPOTENT)
    started.add("taken", 2, agent=1)
    policy.apply(started, 0)
    assert policy.revoke(5 * SECOND_US) is None and policy.clone(5 * SECOND_US) is None, "the task is not late enough yet"
    now = 9 * SECOND_US
    assert policy.revoke(now) is None
    found = policy.clone(now)
    assert found is not None
    assert (found.task_ids, np.frombuffer(found.epochs, np.uint32).tolist()) == (task_id(1), [5])
    assert np.frombuffer(found.agents, np.uint32)[0] in (2, 3)
    assert policy.revoke(now + SECOND_US) is None and policy.clone(now + SECOND_US) is None


def test_an_agent_that_was_slow_recovers_while_nothing_runs() -> None:
    """The agent's slowdown counts as load, so at first it has no room for a task that needs half of its cores."""
    resources = [["slots", 1], ["cpu_milli", 4000]]
    needs = class_told(0, resources=[["slots", 1], ["cpu_milli", 2000]])
    policy, batch = Policy(), FakeBatch(reset=True, told_classes=[needs], told_agents=[agent_told(0, resources=resources)])
    batch.add("taken", 1, agent=0)
    policy.apply(batch, 0)
    done = {1: 0.0}
    proceed(policy, {1: 100}, 20, done=done)
    proceed(policy, {1: 10}, 10, start=20, done=done)
    now = 31 * SECOND_US
    batch = FakeBatch()
    batch.add("freed", 1, agent=0)
    batch.add("ready", 2, order=1)
    policy.apply(batch, now)
    assert policy.decide(now) is None
    for _ in range(1_500):
        now += k.MOVE_BEAT_US
        policy.revoke(now)
    assert policy.decide(now) is not None


def test_only_tasks_that_can_start_preempt_others():
    """Tasks 10 to 39 fit no agent, 40 waits for its key, and 41 and 42 share a key with one free place."""
    policy, batch = begin(1, slots=4)
    batch.told_classes.append(class_told(1, labels=[["gpu", "yes"]]))
    batch.told_limits = [{"limit": 1, "key": 1, "max": 1}, {"limit": 2, "key": 2, "max": 1}]
    batch.add("taken", 0, agent=0, priority=5, limit=1)
    for task in (1, 2, 3):
        batch.add("taken", task, agent=0, priority=-1, flags=col.PREEMPTIBLE)
    for task in range(10, 40):
        batch.add("ready", task, klass=1, priority=8)
    for task, limit in ((40, 1), (41, 2), (42, 2)):
        batch.add("ready", task, priority=5, limit=limit)
    policy.apply(batch, 0)
    assert [len(items(policy.revoke(now))) for now in (SECOND_US, 2 * SECOND_US)] == [1, 0]
