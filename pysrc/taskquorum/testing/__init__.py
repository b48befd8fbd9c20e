"""For tests of programs that use taskquorum (docs/unit-tests.md). Importing it needs neither the server nor pytest.

`TaskEnvironment` runs a task's function in memory; `LocalCluster` is one real node whose time can be skipped. Names are loaded
when they are first used: pytest imports this package at each start, for the fixture.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskquorum.testing.environment import Crashed as Crashed
    from taskquorum.testing.environment import InputRequired as InputRequired
    from taskquorum.testing.environment import TaskEnvironment as TaskEnvironment
    from taskquorum.testing.local_cluster import LocalCluster as LocalCluster

_HOMES = {
    "Crashed": "environment",
    "InputRequired": "environment",
    "LocalCluster": "local_cluster",
    "TaskEnvironment": "environment",
}

__all__ = ["Crashed", "InputRequired", "LocalCluster", "TaskEnvironment"]


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'taskquorum.testing' has no attribute {name!r}")
    return getattr(import_module(f"taskquorum.testing.{_HOMES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES})
