"""Mirrors the `task_steps` and `task_warnings` tables.

Recording a step produces no event, so the mirror infers which tasks may have new steps. It adds a task to `mirror_steps_due`
(marks it as "due") when the task's row changes, one of its children finishes, or a log command writes steps for it.

A task stays due until its steps have been read and written completely, by a read that started after it was last marked. Each read
continues after the latest mirrored step. The rows are replaced if the task has discarded its steps, or if they belong to an
earlier task with the same id.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import Raw, Struct

from taskquorum_server.features.tasks.rows import LogRow, TaskRow
from taskquorum_server.mirror.statements import Documents, Rows, Statement, document


class StepError(Struct):
    code: str
    message: str


def _null() -> Raw:
    return Raw(b"null")


class StepRow(Struct):
    """A step as returned by the API. User-supplied JSON is not decoded."""

    number: int
    name: str
    key: str
    n: int
    status: str
    epoch: int
    at: str
    result: Raw = msgspec.field(default_factory=_null)
    cost: Raw = msgspec.field(default_factory=_null)
    error: StepError | None = None
    child_id: str | None = None
    kind: str | None = None
    cancelled_after: int | None = None
    reopened: bool = False
    question: Raw = msgspec.field(default_factory=_null)


class TaskWarning(Struct):
    code: str
    message: str


class StepPage(Struct):
    """A page of `GET /tasks/{id}/steps`."""

    generation: int
    submit_revision: int
    items: list[StepRow]
    next_after: int | None
    warnings: list[TaskWarning] = []


class DueTask(NamedTuple):
    """A task whose steps must be read, with the position of its latest mirrored step. `number` is 0 if there is none."""

    id: UUID
    marks: int
    submit_revision: int | None
    generation: int | None
    number: int

    def is_continued_by(self, page: StepPage) -> bool:
        """Returns whether `page` continues the steps that are already mirrored. It does not if the task has since discarded its
        steps, or if its id was reused.
        """
        return self.number == 0 or (self.submit_revision, self.generation) == (page.submit_revision, page.generation)


SELECT_DUE: Final = """
SELECT task_id, marks, submit_revision, generation, coalesce(number, 0)
FROM mirror_steps_due AS due LEFT JOIN LATERAL (
    SELECT submit_revision, generation, number FROM task_steps WHERE task_id = due.task_id ORDER BY number DESC LIMIT 1
) AS newest ON true
WHERE task_id >= coalesce($1::uuid, '00000000-0000-0000-0000-000000000000') AND task_id IS DISTINCT FROM $1
ORDER BY due.task_id LIMIT $2"""

_MARK: Final = "INSERT INTO mirror_steps_due (task_id) {} ON CONFLICT (task_id) DO UPDATE SET marks = mirror_steps_due.marks + 1"
_MARK_TASKS: Final = _MARK.format("SELECT unnest($1::uuid[])")
# When a child finishes, its parent's steps only need to be read again if the parent has any. A parent that is already waiting to
# be read is included too, because its first steps may be about to be mirrored.
_MARK_PARENTS: Final = _MARK.format("""
    SELECT id FROM unnest($1::uuid[]) AS id
    WHERE EXISTS (SELECT FROM task_steps WHERE task_id = id) OR EXISTS (SELECT FROM mirror_steps_due WHERE task_id = id)""")

_COMMANDS: Final = ("record_steps", "call_tasks", "call_map", "forget_steps")
_NAMES_COMMAND: Final = re.compile("|".join(_COMMANDS).encode())
_MARK_COMMANDS: Final = _MARK.format("""
    SELECT DISTINCT (command_data ->> 'task_id')::uuid FROM raft_commands
    WHERE log_index = ANY ($1::bigint[]) AND command_type = ANY ($2::text[]) AND command_data ->> 'task_id' IS NOT NULL""")

_DELETE: Final = "DELETE FROM task_steps WHERE task_id = ANY ($1::uuid[])"
# When a step's status changes, the step is returned again with a higher number and replaces its row.
_PUT: Final = """
INSERT INTO task_steps (task_id, submit_revision, generation, name, key, n, number, status, result, cost, error_code,
                        error_message, child_task_id, epoch, recorded_at, kind, cancelled, reopened, question)
    SELECT task, submit_revision, generation, name, key, n, number, status, result, cost, code, message, child::uuid, epoch,
           at::timestamp, kind, cancelled, reopened, question
    FROM unnest($1::uuid[], $2::bigint[], $3::bigint[], $4::text[], $5::text[], $6::bigint[], $7::bigint[], $8::text[],
                $9::jsonb[], $10::jsonb[], $11::text[], $12::text[], $13::text[], $14::bigint[], $15::text[],
                $16::text[], $17::boolean[], $18::boolean[], $19::jsonb[])
        AS step (task, submit_revision, generation, name, key, n, number, status, result, cost, code, message, child, epoch, at,
                 kind, cancelled, reopened, question)
ON CONFLICT (task_id, name, key, n) DO UPDATE SET
    (number, status, result, cost, error_code, error_message, child_task_id, epoch, recorded_at,
     kind, cancelled, reopened, question) = ROW (
        excluded.number, excluded.status, excluded.result, excluded.cost, excluded.error_code, excluded.error_message,
        excluded.child_task_id, excluded.epoch, excluded.recorded_at,
        excluded.kind, excluded.cancelled, excluded.reopened, excluded.question)"""
_DOCUMENT_COLUMNS: Final = (8, 9, 18)
_DELETE_WARNINGS: Final = "DELETE FROM task_warnings WHERE task_id = ANY ($1::uuid[])"
_PUT_WARNINGS: Final = """
INSERT INTO task_warnings (task_id, position, code, message)
    SELECT * FROM unnest($1::uuid[], $2::integer[], $3::text[], $4::text[])"""
_UNMARK: Final = """
DELETE FROM mirror_steps_due AS due USING unnest($1::uuid[], $2::bigint[]) AS seen (task_id, marks)
WHERE (due.task_id, due.marks) = (seen.task_id, seen.marks)"""


def mark_tasks(rows: Collection[TaskRow]) -> list[Statement]:
    """Returns statements that schedule a new read of the steps of these tasks, and of the parents of those that have finished."""
    with_steps = {row.id for row in rows if row.steps is not None}
    parents = {row.parent_task_id for row in rows if row.parent_task_id and row.completed_at}
    return [(sql, list(ids)) for sql, ids in ((_MARK_TASKS, with_steps), (_MARK_PARENTS, parents)) if ids]


def mark_commands(rows: Iterable[LogRow]) -> list[Statement]:
    """Returns statements that schedule a new read of the steps that these log entries change.

    Run them after the entries have been inserted into `raft_log`.
    """
    # Select the entries that mention a step command, so that PostgreSQL need not expand every batch. The SQL statement checks
    # them exactly, so a false match in user data is harmless.
    indexes = [row.log_index for row in rows if row.command_type in _COMMANDS or _NAMES_COMMAND.search(row.command_data)]
    return [(_MARK_COMMANDS, indexes, _COMMANDS)] if indexes else []


def put_pages(pages: Sequence[tuple[DueTask, StepPage | None]]) -> list[Statement]:
    """Returns statements that write one page of steps per task.

    A page that does not continue the mirrored steps must be the first page, and replaces them. A page of None means that the
    cluster has deleted the task, whose rows are then kept.
    """
    replaced = [task.id for task, page in pages if page is not None and not task.is_continued_by(page)]
    statements: list[Statement] = [(_DELETE, replaced)] if replaced else []
    rows = [_row(task, page, step) for task, page in pages if page is not None for step in page.items]
    if rows:
        columns = [Documents(one) if at in _DOCUMENT_COLUMNS else one for at, one in enumerate(zip(*rows, strict=True))]
        statements.append(Rows("task_steps", _PUT, columns))
    done = [task for task, page in pages if page is None or page.next_after is None]
    return [*statements, *_put_warnings(pages), (_UNMARK, [task.id for task in done], [task.marks for task in done])]


def _put_warnings(pages: Sequence[tuple[DueTask, StepPage | None]]) -> list[Statement]:
    """Returns statements that replace each task's warnings. Every page contains all warnings of its task."""
    read = {task.id: page.warnings for task, page in pages if page is not None}
    rows = [
        (task_id, position, warning.code, warning.message)
        for task_id, warnings in read.items()
        for position, warning in enumerate(warnings, 1)
    ]
    statements: list[Statement] = [(_DELETE_WARNINGS, list(read))]
    return [*statements, Rows("task_warnings", _PUT_WARNINGS, list(zip(*rows, strict=True)))] if rows else statements


def _row(task: DueTask, page: StepPage, step: StepRow) -> tuple[Any, ...]:
    """Returns a step's values in the order of _PUT's parameters."""
    error = (None, None) if step.error is None else (step.error.code, step.error.message)
    return (
        task.id, page.submit_revision, page.generation, step.name, step.key, step.n, step.number,
        step.status, document(step.result), document(step.cost), *error, step.child_id, step.epoch, step.at,
        step.kind, step.cancelled_after is not None, step.reopened, document(step.question),
    )  # fmt: skip
