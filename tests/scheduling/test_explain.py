"""What `explain` says against what the policy then does."""

import sys
from pathlib import Path

import numpy as np
from hypothesis import given, settings

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, Model, agent_told, class_told, task_id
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
    """Before every slice each waiting task is explained: the plain model finds the same agents feasible, in the same order and
    with the same terms, and the first task that is placed goes to the agent that was named first. Tasks of a slice that then
    change places are looked at elsewhere (test_rematch.py)."""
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
            expected = model.candidates(model.tasks[number])
            assert [one["agent_id"] for one in able] == [agent_id for _, _, agent_id, *_ in expected]
            assert [[round(one["terms"][name] * k.SCALE) for name in SCORE_TERMS] for one in able] == [
                one[-1] for one in expected
            ]
            blocked = sum(reason["agents"] for reason in found["agents"]["blocked"])
            assert found["agents"]["feasible"] + blocked == found["agents"]["known"] == len(model.agents)
            named[number] = [agent for _, _, _, agent, _ in expected]
        decisions = policy.decide(now)
        decided = pairs(decisions)
        assert decided == model.decide(k.SLICE_TASKS, now)
        if decisions is not None:
            task, agent, _ = decided[0]
            other = np.frombuffer(decisions.others, np.int32)[0]
            assert [agent] + [int(other)] * int(other >= 0) == named[task][:2]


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


def test_agents_of_one_tenant_get_its_tasks_alone() -> None:
    """Scenario: of three agents one works for `a`, one for `b` and one for all; `a` has three tasks, `a|b` has one → that
    one finds no agent of its own, and the third task of `a` waits, although the agent of `b` is free."""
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


def test_place_and_predicted_start() -> None:
    """Scenario: one slot, taken for 10 s by what is known of the class; three tasks wait → the third is third and starts after
    the running one and the two before it."""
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


def test_a_task_the_policy_was_not_told_of_is_explained_by_its_requirements() -> None:
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    assert told(policy, 9)["agents"]["feasible"] == 1
    assert explain(task_id(9), "unknown", {}, ALL)(policy, 0) == {"state": None}
