"""Finds the objects that outlive a task, such as caches, so that a step's changes to them are neither stored nor repeated."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import types
from collections.abc import Container, Iterable
from itertools import islice
from typing import Any, Final

OBJECTS_MAX: Final = 50_000
"""The search covers this many objects, those nearest to the variables first."""
FOLLOWED_MAX: Final = 5_000
"""It looks inside this many of them."""

_RUNNING: Final = (
    types.FrameType,
    types.CoroutineType,
    types.GeneratorType,
    types.TracebackType,
    asyncio.Future,
    asyncio.AbstractEventLoop,
    threading.Thread,
)


def reachable(variables: Iterable[Any], own_packages: Container[str]) -> dict[int, Any]:
    """Returns, by id, the objects that these values refer to, directly or through the program's other objects and modules."""
    found: dict[int, Any] = {}
    level = list(variables)
    follows_left = FOLLOWED_MAX
    while level and len(found) < OBJECTS_MAX:
        tracked = list(islice(filter(gc.is_tracked, level), OBJECTS_MAX))
        by_id = dict(zip(map(id, tracked), tracked, strict=True))
        new = list(islice((one for identity, one in by_id.items() if identity not in found), follows_left))
        follows_left -= len(new)
        found |= by_id
        level = gc.get_referents(*(one for one in new if _may_hold_data(one, own_packages)))
    return found


def _may_hold_data(value: Any, own_packages: Container[str]) -> bool:
    """Returns False for the namespaces of libraries, and for anything that leads to the running task itself."""
    kind = type(value)
    if kind is dict and "__spec__" in value:
        package = str(value.get("__name__")).partition(".")[0]
        is_library = package in sys.stdlib_module_names or package == "taskquorum" or "-packages" in str(value.get("__file__"))
        return package in own_packages or not is_library
    return not issubclass(kind, _RUNNING) and not str(kind.__module__).startswith("taskquorum.")
