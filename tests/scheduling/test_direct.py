"""Tests which agents the policy nominates for direct assignment, where the state machine assigns tasks without a decision."""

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
    """A policy with its own clock."""

    def __init__(self, classes: list[dict], agents: list[dict]) -> None:
        self.policy = Policy()
        self.now_us = 1_000_000
        self.tasks = 0
        self.tell(FakeBatch(reset=True, told_classes=classes, told_agents=agents))

    def tell(self, batch: FakeBatch) -> None:
        self.policy.apply(batch, self.now_us)

    def task(self, klass: int = 0, **row: int) -> Told:
        """Schedules and finishes one task of the class, and returns the nominations that were sent with the decision."""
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
        return nominated(beside)

    def changed(self) -> Told:
        return nominated(self.policy.direct.updates(self.now_us))


def nominated(encoded: bytes) -> Told:
    """Returns the number and epoch of each agent. test_outcomes.py checks where their ranking sends tasks."""
    return [(task_type, sorted(agent[:2] for agent in agents)) for task_type, agents, _ in json.loads(encoded or b"[]")]


def test_agents_that_differ_only_in_load_are_nominated_once() -> None:
    leader = Leader([class_told(0)], [agent_told(0), agent_told(1), agent_told(2, task_types=["other"])])
    assert leader.task() == [("t", [[0, 10], [1, 11]])]
    assert leader.task() == [] and leader.changed() == []
    leader.now_us += direct.RENEWAL_US
    assert leader.task() == [("t", [[0, 10], [1, 11]])], "nominations must be renewed in case they missed the log"
    leader.policy.direct.clear()
    assert leader.task() != [], "cleared nominations must be sent again"


def test_a_list_is_withdrawn_when_a_load_has_clearly_changed() -> None:
    leader = Leader([class_told(0)], [agent_told(0), agent_told(1)])
    leader.task()
    for load, changed in ((1_000, []), (9_000, [("t", [])])):
        leader.now_us += direct.RENEWAL_US
        leader.tell(FakeBatch(told_loads=[(0, (load, 0, 0))]))
        assert leader.changed() == changed


def test_tasks_that_ask_for_more_than_slots_are_decided_one_by_one() -> None:
    agents = [agent_told(0, resources=[["slots", 2], ["memory_mb", 100]])]
    assert Leader([class_told(0, resources=[["slots", 1], ["memory_mb", 10]])], agents).task() == []


def test_nominations_are_withdrawn_when_a_type_gets_a_second_class() -> None:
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
    assert leader.changed() == [("t", [])]
    assert leader.task() == [("t", [[1, 11]])]
    leader.tell(FakeBatch(heartbeat_ms=500, told_agents=[agent_told(0)]))
    assert leader.policy.view.fleet.failure_detector.suspected(leader.now_us)[0], "a change to its row is not a heartbeat"


def test_a_cordoned_agent_is_nominated_when_its_cordon_ends() -> None:
    """Nothing but the time changes, so the policy must not keep its earlier view of the agents."""
    leader = Leader([class_told(0)], [agent_told(0), agent_told(1, cordoned_until_us=2_000_000)])
    assert leader.task() == [("t", [[0, 10]])]
    leader.now_us = 2_000_000
    assert leader.task() == [("t", [[0, 10], [1, 11]])]


def test_an_agent_is_not_nominated_while_a_waiting_task_needs_it() -> None:
    """A waiting task that needs all of the agent's slots blocks the nomination, until the agent stops accepting its type."""
    leader = Leader([class_told(0), class_told(1, task_type="u", resources=[["slots", 2]])], [agent_told(0)])
    held = FakeBatch()
    held.add("taken", 100, agent=0)
    held.add("ready", 101, klass=1, ready=leader.now_us)
    leader.tell(held)
    assert leader.task() == []
    leader.tell(FakeBatch(told_agents=[agent_told(0, task_types=["t"])]))
    assert leader.task() == [("t", [[0, 10]])]
    assert leader.task() == [("t", [[0, 10]])], "each decision must confirm that the waiting task was considered"


def test_the_least_loaded_agents_are_nominated_and_full_ones_are_replaced() -> None:
    leader = Leader([class_told(0)], [agent_told(n, resources=[["slots", 1]]) for n in range(direct.AGENTS_MAX + 1)])
    [(_, named)] = leader.task()
    assert len(named) == direct.AGENTS_MAX
    full = FakeBatch()
    for number, (agent, _) in enumerate(named):
        full.add("taken", 1000 + number, agent=agent)
    leader.tell(full)
    [(_, others)] = leader.task()
    assert [agent for agent in others if agent not in named]


def test_the_number_of_task_types_with_nominations_is_limited() -> None:
    classes = [class_told(number, task_type=f"type-{number}") for number in range(direct.TYPES_MAX + 1)]
    leader = Leader(classes, [agent_told(0, resources=[["slots", 1]])])
    told = [leader.task(klass) for klass in range(direct.TYPES_MAX + 1)]
    assert told[-1] == [(f"type-{direct.TYPES_MAX}", [[0, 10]]), ("type-0", [])]
    assert k.SLICE_TASKS < direct.TYPES_MAX


def test_waiting_tasks_are_assigned_directly_only_if_they_are_alike() -> None:
    """Six tasks of one class wait for two slots. In the second case, three of them have a lower priority."""
    for priority, alike_until in ((0, 71), (-5, None)):
        leader = Leader([class_told(0)], [agent_told(0)])
        ready = FakeBatch()
        for task in range(6):
            ready.add("ready", task, ready=66 + task, order=task, priority=priority if task >= 3 else 0)
        leader.tell(ready)
        decisions = leader.policy.decide(leader.now_us)
        assert decisions is not None and len(decisions) == 2
        told = json.loads(leader.policy.direct.with_decision(decisions.rows, leader.now_us) or b"[]")
        assert [until for *_, until in told] == ([alike_until] if alike_until else [])


def test_a_new_agent_is_nominated_beside_one_with_many_successes():
    leader = Leader([class_told(0)], [agent_told(0)])
    for _ in range(30):
        leader.task()
    leader.tell(FakeBatch(told_agents=[agent_told(1)]))
    assert leader.changed() == [("t", [])]
    assert leader.task() == [("t", [[0, 10], [1, 11]])]
