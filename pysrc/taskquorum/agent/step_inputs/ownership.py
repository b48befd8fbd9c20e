"""Finds the objects that outlive a task, such as caches, so that a step's changes to them are neither stored nor repeated."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import types
from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

OBJECTS_MAX: Final = 50_000
"""The search covers this many objects, those nearest to the variables first."""

_RUNNING: Final = (
    types.FrameType,
    types.CoroutineType,
    types.GeneratorType,
    types.TracebackType,
    asyncio.Future,
    asyncio.AbstractEventLoop,
    threading.Thread,
)


def reachable_ids(variables: Iterable[Any]) -> set[int]:
    """Returns the ids of the objects that these values refer to, directly or through the program's other objects and modules."""
    found: set[int] = set()
    level = list(variables)
    while level and len(found) < OBJECTS_MAX:
        new = {id(one): one for one in filter(gc.is_tracked, level) if id(one) not in found}
        followed = [one for one in islice(new.values(), OBJECTS_MAX - len(found)) if _may_hold_data(one)]
        found.update(new)
        level = gc.get_referents(*followed)
    return found


def _may_hold_data(value: Any) -> bool:
    """Returns False for the namespaces of libraries, and for anything that leads to the running task itself."""
    kind = type(value)
    if kind is dict and "__spec__" in value:
        package = str(value.get("__name__")).partition(".")[0]
        return not (package in sys.stdlib_module_names or package == "taskquorum" or "-packages" in str(value.get("__file__")))
    return not issubclass(kind, _RUNNING) and not str(kind.__module__).startswith("taskquorum.")
