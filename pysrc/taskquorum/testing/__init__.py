"""Tools for testing programs that use taskquorum (see docs/guides/unit-tests.md).

`TaskEnvironment` runs a task function in memory, and `replay` and `rerun` run one against the history of a real task.
`LocalCluster` starts a real single-node cluster whose clock can be moved
forward. Importing this package requires neither the server nor pytest. Its names are imported lazily, because pytest loads the
package on every run to find the `taskquorum_cluster` fixture.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.common.task_history import TaskHistory as TaskHistory
    from taskquorum.testing.environment import TaskEnvironment as TaskEnvironment
    from taskquorum.testing.exceptions import Crashed as Crashed
    from taskquorum.testing.exceptions import InputRequired as InputRequired
    from taskquorum.testing.exceptions import ReplayMismatch as ReplayMismatch
    from taskquorum.testing.history_replay import ReplayReport as ReplayReport
    from taskquorum.testing.history_replay import replay as replay
    from taskquorum.testing.local_cluster import LocalCluster as LocalCluster
    from taskquorum.testing.memory_session import MemorySession as MemorySession
    from taskquorum.testing.reruns.batch import rerun as rerun
    from taskquorum.testing.reruns.report import RerunReport as RerunReport
    from taskquorum.testing.reruns.report import TaskRerun as TaskRerun

_HOMES = {
    "Crashed": "exceptions",
    "InputRequired": "exceptions",
    "LocalCluster": "local_cluster",
    "MemorySession": "memory_session",
    "ReplayMismatch": "exceptions",
    "ReplayReport": "history_replay",
    "RerunReport": "reruns.report",
    "TaskEnvironment": "environment",
    "TaskHistory": "history_replay",
    "TaskRerun": "reruns.report",
    "replay": "history_replay",
    "rerun": "reruns.batch",
}

__all__ = [
    "Crashed",
    "InputRequired",
    "LocalCluster",
    "MemorySession",
    "ReplayMismatch",
    "ReplayReport",
    "RerunReport",
    "TaskEnvironment",
    "TaskHistory",
    "TaskRerun",
    "replay",
    "rerun",
]


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'taskquorum.testing' has no attribute {name!r}")
    return getattr(import_module(f"taskquorum.testing.{_HOMES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES})
