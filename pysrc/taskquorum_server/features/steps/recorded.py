"""Reads a task's status and all its steps, as a retry, a fork and their preview need them."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common import rewind
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum.errors import ConflictError, InvalidError
from taskquorum_server._native import StateReader
from taskquorum_server.features.steps import plain_retry
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import rejection_text


class _Page(msgspec.Struct):
    generation: int
    items: list[dict[str, msgspec.Raw]]
    next_after: int | None


class _Task(msgspec.Struct):
    status: str


_page: Final = msgspec.json.Decoder(_Page)
_UNREAD: Final = ("result", "error", "question")
"""The fields of a row that can be large. A retry does not depend on them, so they are not decoded."""


class Recorded(NamedTuple):
    """A task's status and steps."""

    task_id: str
    revision: int
    status: str
    generation: int
    rows: dict[rewind.EntryId, dict[str, Any]]
    has_new_inputs: bool
    without_step: plain_retry.PlainRetry

    def check_retry(self, has_step: bool) -> None:
        """Raises ConflictError if the task's status or its cleanup does not allow a retry."""
        if not has_step and (cleanup_step := self.without_step.cleanup_step) is not None:
            raise ConflictError(rejection_text.of_reason("cleanup_has_run", (cleanup_step, self.task_id)), code="wrong_state")
        has_failures = self.without_step.tolerated or self.without_step.has_failed_options
        needs_step = self.status == "completed" and self.rows and not (has_failures or self.without_step.starts_anew)
        if self.status not in SETTLED_STATUSES or (needs_step and not has_step):
            advice = (
                "Retry it from a step (--from-step)" if self.status == "completed" else "Cancel it first (`taskquorum cancel`)"
            )
            detail = f"the task is {self.status}, so it cannot be retried. {advice}, or fork it (`taskquorum fork`)"
            raise ConflictError(detail, code="wrong_state", task_status=self.status)

    def replaceable(self, number: int, field: str, step_field: str = "/from_step") -> rewind.EntryId:
        """Returns the step with this number. Raises InvalidError if its result cannot be replaced."""
        entry = rewind.numbered(self.rows, number, step_field)
        if not rewind.can_replace(self.rows, entry):
            raise InvalidError(
                f"the result of step {number} ({entry[0]!r}) cannot be replaced. Choose a step, or an effect that has not "
                "completed. A completed effect keeps its result, and children, questions and sleeps run again",
                field=field,
            )
        return entry


def read_rows(state: StateReader, task_id: str) -> tuple[dict[rewind.EntryId, dict[str, Any]], int]:
    """Returns a task's steps without their large fields, and their generation. A deleted task has no steps."""
    rows: dict[rewind.EntryId, dict[str, Any]] = {}
    after: int | None = 0
    generation = 0
    while after is not None and (text := state.task_steps(uuid_bytes(task_id), after)[1]) is not None:
        page = _page.decode(text)
        for item in page.items:
            row = {name: msgspec.json.decode(value) for name, value in item.items() if name not in _UNREAD}
            rows[rewind.entry_id(row)] = row
        generation = page.generation
        after = page.next_after
    return rows, generation


def read_recorded(state: StateReader, task_id: str, *, is_fork: bool, has_step: bool = True) -> Recorded:
    """Raises NotFoundError for an unknown task. Call it through `reads`, because it can take long."""
    raw = uuid_bytes(task_id)
    rows, generation = read_rows(state, task_id)
    revision, task = state.task(raw, False, False)
    if task is None:
        raise unknown_task()
    status = msgspec.json.decode(task, type=_Task).status
    without_step = plain_retry.PlainRetry() if has_step else plain_retry.predict(state, task_id, rows, is_fork=is_fork)
    return Recorded(task_id, revision, status, generation, rows, state.has_new_inputs(raw, not is_fork), without_step)
