"""Whom the policy names for tasks that need no decision, and when."""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling import direct
from taskquorum_server.scheduling.policy import Policy

Told = list[tuple[str, list[list[int]]]]


class Leader:
    """A policy and its clock; `task` brings one task and decides."""

    def __init__(self, classes: list[dict], agents: list[dict]) -> None:
        self.policy = Policy()
        self.now_us = 1_000_000
        self.tasks = 0
        self.tell(FakeBatch(reset=True, told_classes=classes, told_agents=agents))

    def tell(self, batch: FakeBatch) -> None:
        self.policy.apply(batch, self.now_us)

    def task(self, klass: int = 0, **row: int) -> Told:
        """What is told with the decision on a task of this class, which ends at once."""
        self.tasks += 1
        ready = FakeBatch()
        ready.add("ready", self.tasks, klass=klass, ready=self.now_us, **row)
        self.tell(ready)
        decisions = self.policy.decide(self.now_us)
        if decisions is None:
            return []
        beside = self.policy.direct.with_decision(decisions.rows, self.now_us)
        agent = int.from_bytes(decisions.agents[:4], "little")
        ended = FakeBatch()
        ended.add("taken", self.tasks, klass=klass, agent=agent)
        ended.add("freed", self.tasks, agent=agent, run_us=1000, success=1)
        self.tell(ended)
        return [(task_type, sorted(agents)) for task_type, agents, _ in json.loads(beside or b"[]")]

    def changed(self) -> Told:
        return [
            (task_type, sorted(agents)) for task_type, agents, _ in json.loads(self.policy.direct.updates(self.now_us) or b"[]")
        ]


def test_agents_that_differ_by_their_load_alone_are_named_once() -> None:
    leader = Leader([class_told(0)], [agent_told(0), agent_told(1), agent_told(2, task_types=["other"])])
    assert leader.task() == [("t", [[0, 10], [1, 11]])]
    assert leader.task() == [] and leader.changed() == []
    leader.now_us += direct.RENEWAL_US
    assert leader.task() == [("t", [[0, 10], [1, 11]])], "what was told may not have reached the log"
    leader.policy.direct.clear()
    assert leader.task() != [], "nor what was not taken"


def test_one_that_matches_better_is_named_alone() -> None:
    wants = class_told(0, capabilities=[["nlp", 1000, 1000]])
    agents = [agent_told(n, capabilities=[["nlp", level]]) for n, level in enumerate((9000, 3000, 500))]
    assert Leader([wants], agents).task() == [("t", [[0, 10]])]


def test_tasks_that_ask_for_more_than_slots_are_decided_one_by_one() -> None:
    agents = [agent_told(0, resources=[["slots", 2], ["memory_mb", 100]])]
    assert Leader([class_told(0, resources=[["slots", 1], ["memory_mb", 10]])], agents).task() == []


def test_a_type_whose_tasks_begin_to_differ_is_withdrawn() -> None:
    leader = Leader([class_told(0)], [agent_told(0)])
    assert leader.task() == [("t", [[0, 10]])]
    leader.tell(FakeBatch(told_classes=[class_told(1, capabilities=[["nlp", 0, 1000]])]))
    assert leader.changed() == [("t", [])]
    assert leader.task() == [] and leader.changed() == []


def test_a_suspected_agent_is_withdrawn_at_once() -> None:
    leader = Leader([class_told(0)], [agent_told(0), agent_told(1)])
    assert leader.task() == [("t", [[0, 10], [1, 11]])]
    for _ in range(20):
        leader.now_us += 500_000
        leader.tell(FakeBatch(heartbeat_ms=500, told_loads=[(0, (0, 0, 0)), (1, (0, 0, 0))]))
    leader.now_us += 3_000_000
    leader.tell(FakeBatch(heartbeat_ms=500, told_loads=[(1, (0, 0, 0))]))
    leader.policy.decide(leader.now_us)
    assert leader.changed() == [("t", [[1, 11]])]


def test_nobody_is_named_past_a_task_that_they_could_take() -> None:
    """A task that needs all slots of an agent waits for one; then one that no agent can take."""
    leader = Leader([class_told(0), class_told(1, task_type="u", resources=[["slots", 2]])], [agent_told(0)])
    held = FakeBatch()
    held.add("taken", 100, agent=0)
    held.add("ready", 101, klass=1, ready=leader.now_us)
    leader.tell(held)
    assert leader.task() == []
    leader.tell(FakeBatch(told_agents=[agent_told(0, task_types=["t"])]))
    assert leader.task() == [("t", [[0, 10]])]
    assert leader.task() == [("t", [[0, 10]])], "the log is to hear each time that who waits was seen"


def test_the_emptiest_come_first_and_full_ones_are_replaced() -> None:
    leader = Leader([class_told(0)], [agent_told(n, resources=[["slots", 1]]) for n in range(direct.AGENTS_MAX + 1)])
    [(_, named)] = leader.task()
    assert len(named) == direct.AGENTS_MAX
    full = FakeBatch()
    for number, (agent, _) in enumerate(named):
        full.add("taken", 1000 + number, agent=agent)
    leader.tell(full)
    [(_, others)] = leader.task()
    assert [agent for agent in others if agent not in named]


def test_types_are_bounded() -> None:
    classes = [class_told(number, task_type=f"type-{number}") for number in range(direct.TYPES_MAX + 1)]
    leader = Leader(classes, [agent_told(0, resources=[["slots", 1]])])
    told = [leader.task(klass) for klass in range(direct.TYPES_MAX + 1)]
    assert told[-1] == [(f"type-{direct.TYPES_MAX}", [[0, 10]]), ("type-0", [])]
    assert k.SLICE_TASKS < direct.TYPES_MAX


def test_what_waits_is_taken_without_a_decision_while_it_is_alike() -> None:
    """An agent of two slots and six tasks of one class; then three of them can wait longer."""
    for priority, alike_until in ((0, 71), (-5, None)):
        leader = Leader([class_told(0)], [agent_told(0)])
        ready = FakeBatch()
        for task in range(6):
            ready.add("ready", task, ready=66 + task, order=task, priority=priority if task >= 3 else 0)
        leader.tell(ready)
        decisions = leader.policy.decide(leader.now_us)
        assert decisions is not None and len(decisions) == 2
        told = json.loads(leader.policy.direct.with_decision(decisions.rows, leader.now_us) or b"[]")
        assert told == ([["t", [[0, 10]], alike_until]] if alike_until else [])
