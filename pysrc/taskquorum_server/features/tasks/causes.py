"""Finds the descendant task whose own failure caused a graph to fail.

The state records only that a parent's children failed. The cause is looked up on each read, so it can be found for graphs of any
age as long as their tasks are retained.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from taskquorum_server._native import NESTING_MAX, StateReader

CHILDREN_READ_MAX: Final = 8
"""Maximum number of failed children that are read when looking for the cause of a parent's failure. They are read in submit
order, so the original failure is usually among the first.
"""
QUOTED_LENGTH: Final = 200
"""A recorded message may be cut off, so only this many characters of a cause are looked for in it."""


class _Error(Struct):
    code: str
    message: str


class _Task(Struct):
    id: str
    tenant: str
    task_type: str
    status: str
    name: str | None = None
    optional: bool = False
    error: _Error | None = None

    @property
    def is_secondary(self) -> bool:
        """Whether the task is an unlikely root cause, because it is optional or failed only due to a dependency."""
        return self.optional or (self.error is not None and self.error.code == "dependency_failed")


_decode: Final = msgspec.json.Decoder(_Task).decode
_decode_list: Final = msgspec.json.Decoder(list[_Task]).decode


def with_cause(native: StateReader, text: bytes) -> bytes:
    """Adds the root cause to the error of a task whose children failed, both as `cause` and in the message. Takes and returns
    JSON.
    """
    if b'"child_failed"' not in text:
        return text
    task = _decode(text)
    cause = _root_cause(native, task)
    if task.error is None or task.error.code != "child_failed" or cause is None:
        return text
    members = msgspec.json.decode(text, type=dict[str, Raw])
    error: dict[str, Any] = msgspec.json.decode(members["error"])
    if describe(cause)[:QUOTED_LENGTH] not in error["message"]:  # The error of an awaited child already has its cause.
        error["message"] = f"{error['message'].partition('; the last')[0]}: {describe(cause)}"
    reason = cause.error or _Error(cause.status, "")
    error["cause"] = {
        "task_id": cause.id, "name": cause.name, "task_type": cause.task_type, "code": reason.code, "message": reason.message,
    }  # fmt: skip
    return msgspec.json.encode(members | {"error": error})


def describe_failure(native: StateReader, task_id: bytes) -> str:
    """Returns a task's error including the task that caused it, or "" if the task has no error."""
    _, text = native.task(task_id, False, False)
    error = None if text is None else _decode(with_cause(native, text)).error
    return f"{error.code}: {error.message}" if error is not None else ""


def describe(task: _Task) -> str:
    """Describes a task's failure, such as `fetch (download) failed: timeout: no response in 5 s`. Uses the id if there is no
    name.
    """
    error = f": {task.error.code}: {task.error.message}" if task.error is not None else ""
    return f"{task.name or task.id} ({task.task_type}) {'was ' if task.status != 'failed' else ''}{task.status}{error}"


def _root_cause(native: StateReader, task: _Task) -> _Task | None:
    """Returns the first descendant that failed by itself. If retention has deleted it, returns the deepest descendant that
    remains.
    """
    found = None
    for _ in range(NESTING_MAX):
        if task.error is None or task.error.code != "child_failed":
            break
        child = _first_failed(native, task)
        if child is None:
            break
        found = task = child
    return found


def _first_failed(native: StateReader, parent: _Task) -> _Task | None:
    for status in ("failed", "cancelled", "skipped"):
        query = {"tenant": parent.tenant, "parent": parent.id, "status": status, "limit": CHILDREN_READ_MAX}
        _, items, _, _ = native.tasks(msgspec.json.encode(query))
        children = _decode_list(items)
        if children:
            return min(children, key=lambda child: child.is_secondary)
    return None
