"""Tests rematching, which swaps agents within a slice. It must not drop tasks, lower the total score or exceed a capacity."""

import sys
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Decisions, Policy


def total(decisions: Decisions) -> int:
    """Returns the total score of a slice, computed from its score terms."""
    terms = np.frombuffer(decisions.terms, np.int16).reshape(-1, k.TERMS).astype(np.int64)
    return int((terms * np.array(k.WEIGHTS)).sum())


def slices(batch: FakeBatch) -> tuple[Policy, Decisions | None, Decisions | None]:
    """Returns the policy and the first slice of the batch, decided once with rematching and once greedily."""
    policy, in_turn = Policy(), Policy(matches=False)
    policy.apply(batch, 0)
    in_turn.apply(batch, 0)
    return policy, policy.decide(0), in_turn.decide(0)


LEVELS = st.lists(st.integers(0, 20).map(lambda step: step * 500), min_size=3, max_size=3)


@settings(max_examples=150, deadline=None)
@given(
    st.lists(st.tuples(LEVELS, st.integers(1, 3), st.sampled_from([500, 1000, 4000])), min_size=1, max_size=6),
    st.lists(st.tuples(LEVELS, st.sampled_from([0, 0, 100, 400])), min_size=1, max_size=4),
    st.lists(st.integers(0, 3), min_size=1, max_size=12),
    st.booleans(),
)
def test_rematching_never_scores_less_than_greedy_assignment(agents: list, classes: list, tasks: list[int], sizes: bool) -> None:
    """The inputs have few agents and several classes, with and without a second resource."""
    batch = FakeBatch(reset=True)
    for number, (levels, slots, memory) in enumerate(agents):
        resources = [["slots", slots], ["memory_mb", memory]]
        declared = [[f"d{at}", level] for at, level in enumerate(levels)]
        batch.told_agents.append(agent_told(number, resources=resources, capabilities=declared))
    for number, (weights, memory) in enumerate(classes):
        resources = [["slots", 1]] + ([["memory_mb", memory]] if sizes and memory else [])
        needs = [[f"d{at}", 0, weight] for at, weight in enumerate(weights)]
        batch.told_classes.append(class_told(number, resources=resources, capabilities=needs))
    for number, klass in enumerate(tasks):
        batch.add("ready", number, klass=klass % len(classes), position=number)
    policy, ours, in_turn = slices(batch)
    assert (ours is None) == (in_turn is None)
    if ours is None or in_turn is None:
        return
    assert ours.task_ids == in_turn.task_ids, "rematching must not change which tasks are scheduled"
    assert total(ours) >= total(in_turn)
    held = policy.view.fleet.agents
    assert (held.leased <= held.total).all()
    of_agents = np.bincount(np.frombuffer(ours.agents, np.uint32), minlength=len(agents))
    assert held.leased[: len(agents), 0].tolist() == of_agents.tolist()
    assert policy.view.tasks.agent[ours.rows].tolist() == np.frombuffer(ours.agents, np.uint32).tolist()


@pytest.mark.parametrize("memory", [0, 100])
def test_the_only_capable_agent_goes_to_the_task_that_needs_it(memory: int) -> None:
    """The first task scores only slightly better on agent 0, while the second task scores well only on agent 0."""
    resources = [["slots", 1]] + ([["memory_mb", memory]] if memory else [])
    agents = [
        agent_told(0, resources=[["slots", 1], ["memory_mb", 100]], capabilities=[["easy", 6000], ["hard", 9000]]),
        agent_told(1, resources=[["slots", 1], ["memory_mb", 100]], capabilities=[["easy", 5500], ["hard", 0]]),
    ]
    easy, hard = (class_told(at, resources=resources, capabilities=[[name, 0, 1000]]) for at, name in enumerate(("easy", "hard")))
    batch = FakeBatch(reset=True, told_agents=agents, told_classes=[easy, hard])
    batch.add("ready", 1, klass=0, order=1)
    batch.add("ready", 2, klass=1, order=2)
    _, ours, in_turn = slices(batch)
    assert ours is not None and in_turn is not None
    assert np.frombuffer(in_turn.agents, np.uint32).tolist() == [0, 1]
    assert np.frombuffer(ours.agents, np.uint32).tolist() == [1, 0]
    assert total(ours) > total(in_turn)
