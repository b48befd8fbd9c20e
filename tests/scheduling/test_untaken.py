"""Tests the detection of ready tasks that no live agent can run."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told
from test_policy import start

from taskquorum_server.alerts.unplaceable_tasks import Unplaceable, unplaceable


def test_a_task_is_unplaceable_only_if_no_agent_could_run_it_when_free() -> None:
    """A task that waits for a busy agent is placeable. A task of an unknown type or that needs too many slots is not."""
    classes = [
        class_told(0, task_type="known"),
        class_told(1, task_type="ocr"),
        class_told(2, task_type="known", resources=[["slots", 9]]),
    ]
    policy, batch = start(classes, [agent_told(0, task_types=["known"], resources=[["slots", 1]])])
    batch.add("taken", 1, klass=0, agent=0)
    for number, klass in enumerate((0, 1, 1, 2), 2):
        batch.add("ready", number, klass=klass)
    policy.apply(batch, 0)
    assert unplaceable(policy, 0) == Unplaceable(3, ("ocr", "known"))


def test_without_agents_every_ready_task_is_unplaceable() -> None:
    policy, batch = start([class_told(0, task_type="t")], [])
    policy.apply(batch, 0)
    assert unplaceable(policy, 0) == Unplaceable()
    batch = FakeBatch()
    batch.add("ready", 1)
    policy.apply(batch, 0)
    assert unplaceable(policy, 0) == Unplaceable(1, ("t",))
