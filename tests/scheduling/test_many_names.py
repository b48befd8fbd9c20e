"""Tests that the policy's tables stay small, however many resources, labels, capabilities and task types users define."""

import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.name_columns import TablesOutgrownError
from taskquorum_server.scheduling.policy import Policy

KINDS = ("resource", "label", "alternatives", "capability", "task_type")


def requiring(kind: str, name: str) -> dict[str, Any]:
    return {
        "resource": {"resources": [["slots", 1], [name, 1]]},
        "label": {"labels": [["host", name]]},
        "alternatives": {"labels": [["host", f"other|{name}"]]},
        "capability": {"capabilities": [[name, 5_000, 1_000]]},
        "task_type": {"task_type": name},
    }[kind]  # type: ignore[return-value]


def offering(kind: str, name: str) -> dict[str, Any]:
    declared = {
        "resource": {"resources": [["slots", 2], [name, 1]]},
        "label": {"labels": [["host", name]]},
        "alternatives": {"labels": [["host", name]]},
        "capability": {"capabilities": [[name, 9_000]]},
        "task_type": {"task_types": [name]},
    }
    return {"task_types": ["t"], **declared[kind]}  # type: ignore[dict-item]


def with_tasks(classes: list[dict[str, Any]], agents: list[dict[str, Any]], reset: bool = True) -> FakeBatch:
    """Builds a batch with one ready task per class. Each task has the same number as its class."""
    batch = FakeBatch(reset=reset, told_classes=classes, told_agents=agents)
    for told in classes:
        batch.add("ready", told["klass"], klass=told["klass"])
    return batch


def table_bytes(policy: Policy) -> int:
    return sum(array.nbytes for array in (*policy.view.fleet.classes, *policy.view.fleet.agents))


def placed(policy: Policy) -> dict[bytes, int]:
    found: dict[bytes, int] = {}
    for _ in range(100):
        if (decisions := policy.decide(0)) is None:
            break
        agents = np.frombuffer(decisions.agents, np.uint32).tolist()
        found |= {decisions.task_ids[16 * at : 16 * at + 16]: agent for at, agent in enumerate(agents)}
    return found


@pytest.mark.parametrize("kind", KINDS)
def test_names_that_no_agent_offers_take_no_room_until_one_does(kind: str) -> None:
    policy, agents = Policy(), [agent_told(number, **offering(kind, "unused")) for number in range(200)]
    policy.apply(with_tasks([], agents), 0)
    for first in range(0, 3_000, 100):
        classes = [class_told(number, **requiring(kind, f"n{number}")) for number in range(first, first + 100)]
        policy.apply(with_tasks(classes, [], reset=False), 0)
    assert table_bytes(policy) < 1 << 20 and placed(policy) == {}
    policy.apply(FakeBatch(told_agents=[agent_told(200, **offering(kind, "n1234"))]), 0)
    assert placed(policy) == {task_id(1234): 200}


@pytest.mark.parametrize("needs", ["an unknown label", "too many slots", "a busy agent"])
def test_tasks_that_cannot_be_placed_do_not_starve_those_behind_them(needs: str) -> None:
    def needing(number: int) -> dict[str, Any]:
        return {
            "an unknown label": {"labels": [["host", f"n{number}"]], "resources": [["slots", 2]]},
            "too many slots": {"resources": [["slots", 3 + number]]},
            "a busy agent": {"labels": [["host", f"busy|n{number}"]]},
        }[needs]

    agents = [agent_told(number) for number in range(1, 1_000)]
    busy = agent_told(0, labels=[["host", "busy"]], resources=[["slots", 1]])
    batch = with_tasks([class_told(number, **needing(number)) for number in range(4_500)], [busy, *agents])
    batch.told_classes.append(class_told(4_500))
    batch.add("taken", 9_000, klass=4_500, agent=0)
    policy = Policy()
    policy.apply(batch, 0)
    for task in (9_001, 9_002):
        batch = FakeBatch()
        batch.add("ready", task, klass=4_500, order=task, priority=-5)
        policy.apply(batch, 0)
        decisions = policy.decide(0)
        assert decisions is not None and decisions.task_ids == task_id(task)
    assert policy.view.queued == 4_500


def test_a_further_alternative_of_a_label_counts_when_an_agent_offers_it() -> None:
    policy, full = Policy(), agent_told(0, labels=[["gpu", "T4"]], resources=[["slots", 0]])
    policy.apply(with_tasks([class_told(0, labels=[["gpu", "T4|A10"]])], [full]), 0)
    assert placed(policy) == {}
    policy.apply(FakeBatch(told_agents=[agent_told(1, labels=[["gpu", "A10"]])]), 0)
    assert placed(policy) == {task_id(0): 1}


def licensed(numbers: range, owner: str) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    classes = [class_told(number, owner=owner, **requiring("resource", f"n{number}")) for number in numbers]
    return classes, [agent_told(number, **offering("resource", f"n{number}")) for number in numbers]


def test_one_tenant_cannot_take_all_columns() -> None:
    policy = Policy()
    policy.apply(with_tasks(*licensed(range(280), "greedy")), 0)
    policy.apply(with_tasks(*licensed(range(280, 290), "modest"), reset=False), 0)
    assert placed(policy) == {task_id(number): number for number in (*range(256), *range(280, 290))}
    [blocked] = explain(task_id(270), "t", {}, 1)(policy, 0)["agents"]["blocked"]
    assert (blocked["constraint"], blocked["name"]) == ("too_many_names", "n270")


def test_a_reset_is_requested_only_when_it_frees_a_column_for_a_waiting_task() -> None:
    policy, (classes, agents) = Policy(), licensed(range(264), "a")
    policy.apply(with_tasks(classes, agents), 0)
    assert not policy.view.would_gain_from_reset()
    ended = FakeBatch()
    for number in range(8):
        ended.add("gone", number)
    policy.apply(ended, 0)
    assert policy.view.would_gain_from_reset()
    # A graph may still need the first eight classes, so the reset batch includes them too.
    again = with_tasks(classes[8:], agents)
    again.told_classes = classes
    policy.apply(again, 0)
    assert len(placed(policy)) == 256 and not policy.view.would_gain_from_reset()


def test_wide_tables_request_a_rebuild_instead_of_growing_long() -> None:
    policy = Policy()
    policy.apply(with_tasks(*licensed(range(256), "a")), 0)
    policy.apply(with_tasks(*licensed(range(256, 300), "b"), reset=False), 0)
    with pytest.raises(TablesOutgrownError):
        policy.apply(FakeBatch(told_classes=[class_told(100_000)]), 0)
    assert table_bytes(policy) < 32 << 20


def test_a_running_task_leases_a_resource_that_gets_its_column_later() -> None:
    policy, batch = Policy(), FakeBatch(reset=True, told_classes=[class_told(0, **requiring("resource", "gpu"))])
    batch.told_agents = [agent_told(0)]
    batch.add("taken", 1, agent=0)
    batch.add("ready", 2)
    policy.apply(batch, 0)
    policy.apply(FakeBatch(told_agents=[agent_told(0, **offering("resource", "gpu"))]), 0)
    assert placed(policy) == {}
    freed = FakeBatch()
    freed.add("freed", 1, agent=0)
    policy.apply(freed, 0)
    assert placed(policy) == {task_id(2): 0}
