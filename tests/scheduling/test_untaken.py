"""Which ready tasks no living agent can take."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told
from test_policy import start

from taskquorum_server.alerts.unplaceable_tasks import Unplaceable, unplaceable


def test_a_busy_agent_counts_and_one_that_lacks_something_does_not() -> None:
    """Three types wait: one that the only agent does, which is busy; one that it does not know; one that needs
    more than it has."""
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


def test_without_an_agent_nothing_is_taken_and_without_tasks_nothing_waits() -> None:
    policy, batch = start([class_told(0, task_type="t")], [])
    policy.apply(batch, 0)
    assert unplaceable(policy, 0) == Unplaceable()
    batch = FakeBatch()
    batch.add("ready", 1)
    policy.apply(batch, 0)
    assert unplaceable(policy, 0) == Unplaceable(1, ("t",))
