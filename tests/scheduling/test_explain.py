"""Tests that `explain` agrees with the decisions that the policy then makes."""

import sys
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, Model, agent_told, class_told, task_id, undivided
from test_policy import histories, pairs, start

from taskquorum.common.protocol import SCORE_TERMS
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.policy import Policy

ALL = 1000


def told(policy: Policy, task: int, now: int = 0) -> dict:
    return explain(task_id(task), "t", {}, ALL)(policy, now)


@settings(max_examples=100, deadline=None)
@given(histories())
def test_feasible_agents_and_their_terms_are_those_of_the_decision(batches: list[FakeBatch]) -> None:
    explain_and_decide(batches)


@pytest.mark.parametrize("priority", [0, 9], ids=["reserved in this round", "reserved in an earlier round"])
def test_a_listed_agent_is_passed_over_while_it_is_reserved(priority: int) -> None:
    """Agent 0 is the best for task 3, but is reserved for task 2, which needs both of its slots and would be delayed."""
    small = class_told(0, capabilities=[["nlp", 0, 1000]])
    large = class_told(1, resources=[["slots", 2]])
    agents = [agent_told(0, capabilities=[["nlp", 10_000]]), agent_told(1, resources=[["slots", 1]])]
    first = FakeBatch(reset=True, told_classes=[small, large], told_agents=agents)
    first.add("taken", 1, klass=0, agent=0, tenant=1, priority=priority, expected=1 << 24)
    first.add("ready", 2, klass=1, priority=priority)
    second = FakeBatch()
    second.add("ready", 3, klass=0, tenant=1, priority=priority, expected=1 << 26)
    assert explain_and_decide([first, second]) == ({2: [], 3: [0, 1]}, [(3, 1)])


def test_outcomes_do_not_count_for_a_capability_that_no_agent_had_declared() -> None:
    """Agent 0 fails a task before any agent declares `nlp`. That does not lower the level that it declares afterwards."""
    first = FakeBatch(reset=True, told_classes=[class_told(0, capabilities=[["nlp", 0, 1000]])], told_agents=[agent_told(0)])
    first.add("taken", 1, klass=0, agent=0)
    first.add("freed", 1, agent=0, run_us=5000, success=0)
    second = FakeBatch(told_agents=[agent_told(0, capabilities=[["nlp", 8000]])])
    second.add("ready", 2, klass=0)
    assert explain_and_decide([first, second]) == ({2: [0]}, [(2, 0)])
    policy = Policy()
    for batch in (first, second):
        policy.apply(batch, k.LEARNED_EVERY_US)
    assert told(policy, 2)["candidates"][0]["terms"][SCORE_TERMS[k.MATCH]] == 0.8


def test_a_report_about_an_unknown_task_leaves_the_order_alone() -> None:
    """Task 2 was predicted to be shorter than task 3. The report is no reason to predict its duration again."""
    first = FakeBatch(reset=True, told_classes=[class_told(0)], told_agents=[agent_told(0, resources=[["slots", 1]])])
    first.add("taken", 1, klass=0, agent=0)
    first.add("ready", 2, klass=0)
    second = FakeBatch()
    second.add("freed", 9, agent=0, run_us=5000)
    third = FakeBatch()
    third.add("freed", 1, agent=0)
    third.add("ready", 3, klass=0, order=1, expected=1 << 20)
    assert explain_and_decide([first, second, third])[1] == [(2, 0)]


@undivided
def explain_and_decide(batches: list[FakeBatch]) -> tuple[dict[int, list[int]], list[tuple[int, int]]]:
    """Explains each waiting task before every slice and compares the result with the reference model.

    Both must list the same feasible agents, in the same order and with the same score terms. The first task placed must go to the
    agent listed first, unless a reservation keeps it off that agent. test_rematch.py covers tasks that swap agents within a
    slice. Returns the agents listed for each task before the last slice, and the (task, agent) pairs of that slice.
    """
    policy, model = Policy(matches=False), Model()
    now = 0
    for batch in batches:
        now += 3_000_000
        policy.apply(batch, now)
        model.apply(batch, now)
        waiting = [number for number, task in model.tasks.items() if task["state"] == "queued"]
        named = {}
        for number in waiting:
            found = told(policy, number, now)
            able = [one for one in found["candidates"] if one["feasible"]]
            reserved = [one.agent for one in model.live_reservations() if one.task is not model.tasks[number]]
            with_room = model.candidates(model.tasks[number])
            expected = [one for one in with_room if one[3] not in reserved]
            assert [one["agent_id"] for one in able] == [agent_id for _, _, agent_id, *_ in expected]
            assert [[round(one["terms"][name] * k.SCALE) for name in SCORE_TERMS] for one in able] == [
                one[-1] for one in expected
            ]
            blocked = sum(reason["agents"] for reason in found["agents"]["blocked"])
            assert found["agents"]["feasible"] + blocked == found["agents"]["known"] == len(model.agents)
            named[number] = [agent for _, _, _, agent, _ in with_room]
        decisions = policy.decide(now)
        decided = pairs(decisions)
        assert decided == model.decide(k.SLICE_TASKS, now)
        if decisions is not None:
            task, agent, _ = decided[0]
            other = np.frombuffer(decisions.others, np.int32)[0]
            allowed = [one for one in named[task] if one not in model.barred[task]]
            assert [agent] + [int(other)] * int(other >= 0) == allowed[:2]
    return named, [(task, agent) for task, agent, _ in decided]


def test_each_constraint_is_named_with_what_the_agent_has() -> None:
    needs = class_told(
        0, capabilities=[["nlp", 7000, 1000]], resources=[["slots", 1], ["memory_mb", 512]], labels=[["zone", "a"]]
    )
    good = {"capabilities": [["nlp", 8000]], "resources": [["slots", 1], ["memory_mb", 1024]], "labels": [["zone", "a"]]}
    agents = [
        agent_told(0, **good, placeable=False, status="draining"),
        agent_told(1, **good, task_types=["other"]),
        agent_told(2, **{**good, "labels": [["zone", "b"]]}),
        agent_told(3, **{**good, "capabilities": [["nlp", 5000]]}),
        agent_told(4, **{**good, "resources": [["slots", 1], ["memory_mb", 256]]}),
        agent_told(5, **good),
        agent_told(6, **good),
        agent_told(7, placeable=False, status="left"),
    ]
    policy, batch = start([needs], agents)
    batch.add("taken", 1, agent=5)
    batch.add("ready", 2)
    batch.told_excluded = [(task_id(2).hex(), ["agent-006"])]
    policy.apply(batch, 0)
    found = told(policy, 2)
    lacks = {
        one["agent_id"]: [(lack["constraint"], lack["name"], lack.get("has")) for lack in one["lacks"]]
        for one in found["candidates"]
    }
    assert lacks == {
        "agent-000": [("status", None, "draining")],
        "agent-001": [("task_type", None, ["other"])],
        "agent-002": [("label", "zone", "b")],
        "agent-003": [("capability", "nlp", 0.5)],
        "agent-004": [("resource", "memory_mb", 256), ("busy", "memory_mb", 256)],
        "agent-005": [("busy", "slots", 0)],
        "agent-006": [("excluded", None, None)],
    }
    assert (found["agents"]["known"], found["agents"]["feasible"]) == (7, 0)


def test_a_tenants_agent_gets_only_that_tenants_tasks() -> None:
    """There is one agent for tenant `a`, one for tenant `b` and one shared agent.

    The third task of `a` waits even though the agent of `b` is free. A tenant named `a|b` matches neither tenant's agent.
    """
    slot = {"resources": [["slots", 1]]}
    own = [agent_told(at, labels=[["taskquorum.tenant", name]], **slot) for at, name in enumerate("ab")]
    policy, batch = start([class_told(0, tenant="a"), class_told(1, tenant="a|b")], [*own, agent_told(2, **slot)])
    for task in range(3):
        batch.add("ready", task, order=task)
    policy.apply(batch, 0)
    assert {agent for _, agent, _ in pairs(policy.decide(0))} == {0, 2}
    batch = FakeBatch()
    batch.add("ready", 3, klass=1)
    policy.apply(batch, 0)
    assert policy.decide(0) is None
    lacks = {one["agent_id"]: one["lacks"][0]["constraint"] for one in told(policy, 3)["candidates"]}
    assert lacks == {"agent-000": "tenant", "agent-001": "tenant", "agent-002": "busy"}
    for tenant, able in (("a", 2), ("a|b", 1)):
        known = explain(task_id(9), "t", {}, ALL, tenant)(policy, 0)["agents"]["blocked"]
        assert sum(one["agents"] for one in known if one["constraint"] == "tenant") == 3 - able


def test_the_queue_position_and_predicted_start_are_reported() -> None:
    """Three 10 s tasks wait for one busy slot. The third is predicted to start after the running task and the two ahead of it."""
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", 1]])])
    policy.apply(batch, 0)
    for task in range(5):
        batch = FakeBatch()
        batch.add("taken", 10 + task)
        batch.add("freed", 10 + task, run_us=10_000_000, success=1)
        policy.apply(batch, 0)
    batch = FakeBatch()
    batch.add("taken", 1)
    for place in range(3):
        batch.add("ready", 2 + place, order=place)
    policy.apply(batch, 0)
    assert [told(policy, 2 + place)["queue"]["place"] for place in range(3)] == [1, 2, 3]
    first, third = told(policy, 2, 4_000_000), told(policy, 4, 4_000_000)
    assert 5_900 <= first["starts_in_ms"] <= 6_100
    assert 25_000 <= third["starts_in_ms"] <= 27_000
    assert 5_900 <= told(policy, 1, 4_000_000)["ends_in_ms"] <= 6_100


def test_a_task_unknown_to_the_policy_is_explained_by_its_requirements() -> None:
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    assert told(policy, 9)["agents"]["feasible"] == 1
    assert explain(task_id(9), "unknown", {}, ALL)(policy, 0) == {"state": None}
