"""Restores a tool's changes to context variables in a replay, and warns if its changes to module variables are lost."""

from __future__ import annotations

import contextlib
import os
import uuid
from collections.abc import Collection, Iterator
from contextvars import ContextVar
from typing import Any, Final

from taskquorum import Context
from taskquorum.agent.for_adapters import ASSIGNMENTS, CONTEXT_VARIABLE, is_local, task_function, warn
from taskquorum.integrations.program_variables import marks_of, variables_of

CHANGES_MAX: Final = 16
"""Maximum number of changed items or attributes that are recorded for each module variable."""

_IMPORT: Final = uuid.uuid4().hex[:8]
_UNSET: Final = object()


class ToolStep:
    """Tracks the context variables and module variables that one tool call changes.

    A replay does not run the tool. It restores the context variables, and warns about lost changes to module variables. Use the
    three context managers as follows: `watching` to create the step, `running` to run the tool, and `restoring` to await the
    step.
    """

    def __init__(self, ctx: Context, name: str, function: Any, *, runs_inline: bool = False) -> None:
        """Finds the variables that the tool's function and the task function can reach.

        `runs_inline` is True if the framework runs the tool in the caller's `contextvars` context, so that the caller sees the
        values that the tool assigns with `ContextVar.set`.
        """
        self._ctx = ctx
        self._name = name
        self._runs_inline = runs_inline
        self._has_run = False
        found = variables_of(function, task_function(ctx))
        self._in_modules = found.in_modules
        self._in_context: dict[str, ContextVar[Any]] = {}
        for variable in found.in_context:
            twins = sum(one.name == variable.name for one in self._in_context.values())
            self._in_context[variable.name + "'" * twins] = variable
        self._assigned: dict[str, Any] = {}
        self._changes: dict[str, Any] = {}
        """Maps each module variable that the tool has changed to `[process id, changes]`. A change is `[path, old digest, new
        digest]`.
        """

    def watching(self, **values: Any) -> contextlib.AbstractContextManager[None]:
        """Records the changes that steps in this block make to `values`, context variables and module variables.

        A replay restores the changes to `values` and context variables. It does not restore module variables, but warns if one
        lacks a recorded change.
        """
        for name, variable in self._in_context.items():
            if all(variable.get(None) is not other for other in (None, *values.values())):
                values[CONTEXT_VARIABLE + name] = variable.get()
        return self._ctx.watching(**values, **{ASSIGNMENTS: self._assigned, "module variables": self._changes})

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        self._has_run = True
        values = {name: one.get(_UNSET) for name, one in self._in_context.items() if self._runs_inline}
        marks = {name: self._marks(name) for name in self._in_modules}
        try:
            yield
        finally:
            for name, before in values.items():
                if (value := self._in_context[name].get(before)) is not before:
                    self._assigned[name] = value
            for name, old in marks.items():
                new = self._marks(name)
                if changed := [[path, old.get(path), new.get(path)] for path in new | old if old.get(path) != new.get(path)]:
                    self._changes[name] = [_process(), changed[:CHANGES_MAX]]

    @contextlib.contextmanager
    def restoring(self) -> Iterator[None]:
        try:
            yield
        finally:
            for name in self._assigned.keys() & self._in_context.keys():
                self._in_context[name].set(self._assigned[name])
            if not self._has_run and not is_local(self._ctx):
                self._warn_of_lost_changes()

    def _marks(self, name: str) -> dict[str, str]:
        namespace, key = self._in_modules[name]
        try:
            return marks_of(namespace.get(key))
        except Exception:  # noqa: BLE001 — another thread may change the value, which must not lose the tool's result.
            return {}

    def _warn_of_lost_changes(self) -> None:
        """Warns if a module variable lacks a change that was recorded when the tool ran.

        Restoring the change could apply it twice, because module variables outlive the task. The warning never fails the task,
        because the recorded change may have come from another task that ran at the same time as the tool.
        """
        for name in self._changes.keys() & self._in_modules.keys():
            (process, changed), now = self._changes[name], self._marks(name)
            is_same_process = process == _process()
            if any(now.get(path) != new and (not is_same_process or now.get(path) in (old, None)) for path, old, new in changed):
                warn(
                    self._ctx,
                    "change_lost",
                    f"the module variable {name} changed while the tool {self._name!r} ran, and the replay lacks that. Keep the "
                    "value in a context variable, return it from the tool, or list the tool in unrecorded_tools=.",
                )


def tool_names(tools: Collection[Any], option: str = "unrecorded_tools") -> frozenset[str]:
    """Returns the names in an option that lists tools. It also accepts functions and the tool objects of frameworks."""
    given = [tools] if isinstance(tools, str) or not isinstance(tools, list | tuple | set | frozenset) else list(tools)
    names = [one if isinstance(one, str) else getattr(one, "name", None) or getattr(one, "__name__", None) for one in given]
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f"{option} must be a list of tools or of their names, got {tools!r:.100}")
    return frozenset(map(str, names))


def _process() -> str:
    return f"{_IMPORT}.{os.getpid()}"
