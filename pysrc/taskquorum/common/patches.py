"""Lists every method of another library that the SDK replaces in the user's process, and makes each replacement.

docs/reference/patches.md describes them. Outside a task, a replacement only calls the original.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Any, Final

from taskquorum.common.switches import switch

NO_HOOKS_VARIABLE: Final = "TASKQUORUM_NO_HTTP_HOOKS"


class Patch(Enum):
    """Each value holds the names of the methods. The comments name the files that have the replacements."""

    # The hooks that `NO_HOOKS_VARIABLE` turns off, in integrations/models.
    HTTPX = ("send",)  # http_hook.py
    OTHER_HTTP_CLIENTS = ("_request", "putrequest")  # requests.py
    THREAD_POOLS = ("submit",)  # agent/runtime/thread_pools.py, which `ctx.read` uses too

    # Each of these belongs to one feature.
    GEMINI = ("_use_aiohttp",)  # integrations/models/recording.py
    TOOL_RUNNER = ("_run_tool", "_run_toolset_member")  # integrations/anthropic/tool_runner.py
    TOOL_NODE = ("_execute_tool_sync", "_execute_tool_async")  # integrations/langgraph/tools.py
    LOGGING = ("isEnabledFor", "handle")  # agent/runner/task_logs.py
    DEVICES = ("__setitem__", "__delitem__")  # agent/isolation/child.py

    # These change only the event loop on which an agent runs.
    TIMERS = ("call_at", "call_later")  # agent/runtime/timers.py
    EFFECT_THREADS = ("run_in_executor",)  # agent/replay/effect_threads.py

    def replace(self, owner: object, name: str, replacement: Callable[..., Any]) -> None:
        assert name in self.value, f"bug: {name} is not listed in {self}"
        setattr(owner, name, replacement)


def has_http_hooks() -> bool:
    return not switch(None, NO_HOOKS_VARIABLE)


def require_http_hooks(feature: str) -> None:
    if not has_http_hooks():
        raise ValueError(f"{feature} needs the HTTP hooks, which are turned off. Unset {NO_HOOKS_VARIABLE}")
