"""Creates the durable call for a child task or a graph that a task awaits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.steps import entries
from taskquorum.client.task import Dag, Task
from taskquorum.common.json_values import decode

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

GRAPH_NAME: Final = "graph"
"""The name under which an awaited graph is recorded."""
_IDENTIFYING: Final = ("name", "task_type", "task_data", "dependencies", "consumes", "produces")


def draw(state: AttemptState, child: Task | Dag, text: bytes, key: object, match: Any) -> DurableCall:
    """`text` is the child's request as JSON. The call gets a copy, which later changes to the caller's data do not affect."""
    wire = decode(text)
    if isinstance(child, Task):
        given = child.task_type, wire.get("task_data")
        call = entries.draw(state, "child", child.name or child.task_type, key, given, match, None, (child.task_type, child.data))
        call.request = {"task": wire}
    else:
        members = [[member.get(field) for field in _IDENTIFYING] for member in wire["tasks"]]
        call = entries.draw(state, "child", GRAPH_NAME, key, (members, wire.get("join"), "faults" in wire), match)
        call.request = {"graph": wire}
    return call
