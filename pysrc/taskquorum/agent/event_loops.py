"""Chooses the event loop of `Agent.run`: uvloop, unless the program may depend on another one."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from importlib.util import find_spec
from typing import Any, Final

VARIABLE: Final = "TASKQUORUM_UVLOOP"
_PATCHERS: Final = ("nest_asyncio", "nest_asyncio2")
"""These fail on uvloop. Libraries apply them in the middle of a call, so it is enough that one is installed."""
_NEWEST_TESTED: Final = (3, 14)
_SUBPROCESS_METHODS: Final = ("subprocess_exec", "subprocess_shell", "_make_subprocess_transport", "_child_watcher_callback")


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Returns the argument for `asyncio.Runner`."""
    if os.environ.get(VARIABLE) == "0" or sys.version_info[:2] > _NEWEST_TESTED or find_spec("uvloop") is None:
        return None
    return None if _is_customized() else _new_uvloop


def _is_customized() -> bool:
    policy = getattr(asyncio.events, "_event_loop_policy", None)
    if policy is not None and not type(policy).__module__.startswith("asyncio."):
        return True
    parts = (asyncio.run, asyncio.new_event_loop, *vars(asyncio.BaseEventLoop).values(), *vars(asyncio.Handle).values())
    if any(hasattr(one, "__wrapped__") or not getattr(one, "__module__", "asyncio.").startswith("asyncio.") for one in parts):
        return True
    return "gevent.monkey" in sys.modules or any(name in sys.modules or find_spec(name) for name in _PATCHERS)


def _new_uvloop() -> asyncio.AbstractEventLoop:
    """Returns a uvloop that starts subprocesses as asyncio does.

    uvloop itself rejects options such as `user=`, and gives a child sockets, which it cannot open as /dev/stdout.
    """
    import uvloop

    members: dict[str, Any] = {name: getattr(asyncio.SelectorEventLoop, name) for name in _SUBPROCESS_METHODS}
    members |= {"_debug": False, "_add_reader": uvloop.Loop.add_reader, "_remove_reader": uvloop.Loop.remove_reader}
    if (watcher := getattr(asyncio.unix_events, "_ThreadedChildWatcher", None)) is not None:  # Python 3.14 has one in each loop.
        members["_watcher"] = watcher()
    loop: asyncio.AbstractEventLoop = type("Loop", (uvloop.Loop,), members)()
    return loop
