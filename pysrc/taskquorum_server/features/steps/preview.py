"""Shows what a retry or a fork would do to each of a task's steps, without changing anything."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common import rewind
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum.errors import ConflictError, InvalidError
from taskquorum_server.features.steps import plain_retry
from taskquorum_server.features.steps.schema import Preview, PreviewedStep
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import reads, rejection_text
from taskquorum_server.http.call import Call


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


def read_recorded(call: Call, task_id: str, is_fork: bool, then: Callable[[Recorded], None], *, has_step: bool = True) -> None:
    """Reads a task's status and all its steps, and passes them to `then`."""
    raw = uuid_bytes(task_id)
    state = call.state

    def read() -> Recorded:
        revision, task = state.task(raw, False, False)
        rows: dict[rewind.EntryId, dict[str, Any]] = {}
        after: int | None = 0
        generation = 0
        while after is not None and task is not None:
            if (text := state.task_steps(raw, after)[1]) is None:
                raise unknown_task()
            page = _page.decode(text)
            for item in page.items:
                row = {name: msgspec.json.decode(value) for name, value in item.items() if name not in _UNREAD}
                rows[rewind.entry_id(row)] = row
            generation = page.generation
            after = page.next_after
        if task is None:
            raise unknown_task()
        status = msgspec.json.decode(task, type=_Task).status
        without_step = plain_retry.PlainRetry() if has_step else plain_retry.predict(state, task_id, rows, is_fork=is_fork)
        return Recorded(task_id, revision, status, generation, rows, state.has_new_inputs(raw, not is_fork), without_step)

    call.read(lambda: reads.run(call, read, then))


def preview(call: Call) -> None:
    """Lists the steps that a retry or a fork would keep, and those that it would run again."""
    number = call.query.get("from_step")
    is_fork = call.query.get("fork", False)
    replaces = call.query.get("replace", False)

    def show(recorded: Recorded) -> None:
        if number is None and (replaces or (is_fork and not recorded.without_step.starts_anew)):
            raise InvalidError(
                "a fork or a replaced result needs a step. Add from_step with the step's number", field="from_step"
            )
        rows = recorded.rows
        start = None if number is None else rewind.numbered(rows, number, "from_step")
        if not is_fork:
            recorded.check_retry(start is not None)
        if recorded.has_new_inputs and (is_fork or replaces):
            detail = "the task's steps are outdated, because a dependency has been retried. Retry the task without a result"
            raise ConflictError(detail, code="wrong_state", task_status=recorded.status)
        undone = set() if start is None else set(rewind.rewound(rows, start))
        undone.update(rows if recorded.without_step.starts_anew else ())
        if tolerated := recorded.without_step.tolerated:
            undone.update(*rewind.rewound_to_calls(rows, tolerated))
        undone |= rewind.based_on_inputs(rows) if recorded.has_new_inputs else set()
        actions = rewind.actions(
            rows, undone, has_returned=recorded.status == "completed", keeps_waits=recorded.status == "parked" and not is_fork
        )
        if replaces and number is not None:
            replaced = recorded.replaceable(number, "replace", "from_step")
            actions |= dict.fromkeys(rows.keys() & rewind.with_nested(rows, [replaced]), "keep")
            actions[replaced] = "replace"
        call.object(_summary(recorded, actions, undone), recorded.revision)

    read_recorded(call, call.task_id(), is_fork, show, has_step=number is not None)


def _summary(recorded: Recorded, actions: dict[rewind.EntryId, rewind.Action], undone: set[rewind.EntryId]) -> Preview:
    steps: list[PreviewedStep] = []
    cost_kept: Counter[str] = Counter()
    cost_run_again: Counter[str] = Counter()
    effects_kept = 0
    replaceable = rewind.replaceable(recorded.rows)
    for entry, row in sorted(recorded.rows.items(), key=lambda item: rewind.position(item[1])):
        if rewind.is_input_row(row):
            continue
        action = actions[entry]
        kind = row.get("kind")
        steps.append(PreviewedStep(row["number"], *entry, kind, row["status"], action, entry in replaceable))
        (cost_kept if action in ("keep", "replace") else cost_run_again).update(row.get("cost", {}))
        effects_kept += kind == "effect" and action == "keep" and entry in undone
    again = [step for step in steps if step.action in ("run_again", "verify")]
    return Preview(
        steps=steps,
        kept=sum(step.action == "keep" for step in steps),
        run_again=len(again),
        effects_run_again=sum(step.kind == "effect" for step in again),
        effects_kept=effects_kept,
        cost_kept=dict(cost_kept),
        cost_run_again=dict(cost_run_again),
        revision=recorded.revision,
    )
