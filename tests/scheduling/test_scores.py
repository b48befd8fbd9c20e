"""Tests that the vectorised scoring of agents matches plain NumPy, for any number of agents and requirements."""

import sys
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels.match_kernels import match_row
from taskquorum_server.scheduling.learned import learned
from taskquorum_server.scheduling.policy import Decisions, Policy


def told(levels: np.ndarray, needs: list[dict[int, int]], slots: int = 20, least: int = 0) -> FakeBatch:
    """Builds a batch with one agent per row of `levels` and one class per dict of capability weights in `needs`.

    Classes that use the first capability require it to be at least `least`.
    """
    batch = FakeBatch(reset=True)
    for number, row in enumerate(levels.tolist()):
        declared = [[f"d{at}", level] for at, level in enumerate(row)]
        batch.told_agents.append(agent_told(number, node_id="n", resources=[["slots", slots]], capabilities=declared))
    for number, weights in enumerate(needs):
        asked = [[f"d{at}", least if at == 0 else 0, weight] for at, weight in weights.items()]
        batch.told_classes.append(class_told(number, capabilities=asked))
    return batch


@settings(max_examples=60, deadline=None)
@given(st.integers(1, 200), st.integers(1, 9), st.sampled_from([9, 1000, 40_000, 1 << 31]), st.integers(0, 1 << 32))
def test_match_scores_of_similar_classes_are_the_weighted_means(agents: int, dimensions: int, heaviest: int, seed: int) -> None:
    """Of classes with the same form, the first is matched with scalar code and the rest with vectors if their weights fit."""
    rng = np.random.default_rng(seed)
    levels = rng.integers(0, k.SCALE + 1, (agents, dimensions))
    needs = [
        {0: 1}
        | {int(at): int(rng.integers(1, heaviest)) for at in rng.permutation(dimensions)[: rng.integers(1, dimensions + 1)]}
        for _ in range(4)
    ]
    policy = Policy()
    policy.apply(told(levels, needs, least=3000), 0)
    fleet = policy.view.fleet
    for klass, weights in enumerate(needs):
        row = match_row(fleet.classes, fleet.agents, fleet.match, policy.view.queue.cell, agents, klass)
        mean = levels[:, list(weights)] @ np.array(list(weights.values())) // sum(weights.values())
        wanted = np.where(levels[:, 0] >= 3000, mean // k.QUANTUM * k.QUANTUM, -1)
        assert fleet.match.value[row, :agents].tolist() == wanted.tolist()


def test_tables_indexed_by_form_grow_with_the_classes() -> None:
    """Kernels do not check bounds, so a table that is too short would corrupt memory."""
    policy = Policy()
    for number in range(200):
        memory = [["slots", 1], ["memory_mb", number + 1]]
        policy.apply(FakeBatch(reset=number == 0, told_classes=[class_told(number, resources=memory)]), 0)
        fleet = policy.view.fleet
        assert fleet.classes.form[number] == number + 1
        assert fleet.match.peer.size > number + 1


def test_among_equal_agents_the_lowest_ids_are_chosen() -> None:
    """Uses 300 agents, which is more than the kernel compares in one block."""
    policy = Policy()
    batch = told(np.full((300, 1), 5000), [{0: 1}])
    for number in range(300):
        batch.add("ready", number, position=number)
    policy.apply(batch, 0)
    decided = policy.decide(0)
    assert decided is not None
    assert np.frombuffer(decided.agents, np.uint32).tolist() == list(range(300))
    assert np.frombuffer(decided.others, np.uint32)[:299].tolist() == list(range(1, 300))


def _all(policy: Policy) -> list[Decisions]:
    found = []
    while (decisions := policy.decide(0)) is not None:
        found.append(decisions)
    return found


@pytest.mark.parametrize("slots", [1, 3, 20])
def test_a_long_decision_equals_consecutive_slices(slots: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """While agents have room, a decision covers several slices. Its assignments must equal those of deciding each slice alone."""
    rng = np.random.default_rng(slots)
    batch = told(rng.integers(0, k.SCALE + 1, (100, 5)), [{at: 3, (at + 1) % 5: 1} for at in range(5)], slots)
    for number in range(1500):
        batch.add("ready", number, klass=number % 5, position=number)
    long, alone = Policy(), Policy()
    long.apply(batch, 0)
    decided = _all(long)
    monkeypatch.setattr(k, "DECISION_TASKS", k.SLICE_TASKS)
    alone.apply(batch, 0)
    in_slices = _all(alone)
    for name in ("task_ids", "agents", "terms", "others"):
        assert b"".join(getattr(one, name) for one in decided) == b"".join(getattr(one, name) for one in in_slices)
    assert max(map(len, in_slices)) == k.SLICE_TASKS
    assert (max(map(len, decided)) > k.SLICE_TASKS) == (slots > 1)


def test_ratings_change_no_capability_whose_name_starts_with_fixed():
    names = ("code", "fixed.cheap")
    policy = Policy()
    wants = class_told(0, capabilities=[[name, 0, 1000] for name in names])
    offers = agent_told(0, capabilities=[[name, 9000] for name in names])
    batch = FakeBatch(reset=True, told_classes=[wants], told_agents=[offers])
    for task in range(50):
        batch.add("taken", task)
        batch.add("freed", task, run_us=1000, success=1, quality=1000)
    policy.apply(batch, 0)
    policy.decide(k.LEARNED_EVERY_US)
    assert learned("agent-000")(policy, 0)["capabilities"] == {"code": 0.6, "fixed.cheap": 0.9}
