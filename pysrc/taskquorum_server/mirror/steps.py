"""The table `task_steps`: which tasks' steps are due to be read, and the statements that write a page of them.

Steps raise no events. A task becomes due in `mirror_steps_due` with the transaction that mirrors a sign of a change: its own
row, the end of a child, or a command of the log that writes steps.

What always holds: a task stays due until a read that began after its last mark is written whole. A read continues after the
task's newest row, so a step is read once in a generation; rows of another generation, or of an earlier task with the same id, are
replaced.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import Raw, Struct

from taskquorum_server.features.tasks.rows import LogRow, TaskRow
from taskquorum_server.mirror.statements import Documents, Statement, document


class StepError(Struct):
    code: str
    message: str


def _null() -> Raw:
    return Raw(b"null")


class StepRow(Struct):
    """A step as the API renders it: users' JSON stays text."""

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


class StepPage(Struct):
    """A page of `GET /tasks/{id}/steps`."""

    generation: int
    submit_revision: int
    items: list[StepRow]
    next_after: int | None


class DueTask(NamedTuple):
    """A task whose steps are to be read, with the position of its newest row: `number` is 0 if it has none."""

    id: UUID
    marks: int
    submit_revision: int | None
    generation: int | None
    number: int

    def is_continued_by(self, page: StepPage) -> bool:
        """Whether the task's rows are still true."""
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
# A parent that is due may have its first rows in flight.
_MARK_PARENTS: Final = _MARK.format("""
    SELECT id FROM unnest($1::uuid[]) AS id
    WHERE EXISTS (SELECT FROM task_steps WHERE task_id = id) OR EXISTS (SELECT FROM mirror_steps_due WHERE task_id = id)""")

_COMMANDS: Final = ("record_steps", "call_tasks", "forget_steps")
_NAMES_COMMAND: Final = re.compile("|".join(_COMMANDS).encode())
_MARK_COMMANDS: Final = _MARK.format("""
    SELECT DISTINCT (command_data ->> 'task_id')::uuid FROM raft_commands
    WHERE log_index = ANY ($1::bigint[]) AND command_type = ANY ($2::text[]) AND command_data ->> 'task_id' IS NOT NULL""")

_DELETE: Final = "DELETE FROM task_steps WHERE task_id = ANY ($1::uuid[])"
# A step that changes its status comes again under a higher number.
_PUT: Final = """
INSERT INTO task_steps (task_id, submit_revision, generation, name, key, n, number, status, result, cost, error_code,
                        error_message, child_task_id, epoch, recorded_at)
    SELECT task, submit_revision, generation, name, key, n, number, status, result, cost, code, message, child::uuid, epoch,
           at::timestamp
    FROM unnest($1::uuid[], $2::bigint[], $3::bigint[], $4::text[], $5::text[], $6::bigint[], $7::bigint[], $8::text[],
                $9::jsonb[], $10::jsonb[], $11::text[], $12::text[], $13::text[], $14::bigint[], $15::text[])
        AS step (task, submit_revision, generation, name, key, n, number, status, result, cost, code, message, child, epoch, at)
ON CONFLICT (task_id, name, key, n) DO UPDATE SET
    (number, status, result, cost, error_code, error_message, child_task_id, epoch, recorded_at) = ROW (
        excluded.number, excluded.status, excluded.result, excluded.cost, excluded.error_code, excluded.error_message,
        excluded.child_task_id, excluded.epoch, excluded.recorded_at)"""
_DOCUMENT_COLUMNS: Final = (8, 9)
_UNMARK: Final = """
DELETE FROM mirror_steps_due AS due USING unnest($1::uuid[], $2::bigint[]) AS seen (task_id, marks)
WHERE (due.task_id, due.marks) = (seen.task_id, seen.marks)"""


def mark_tasks(rows: Collection[TaskRow]) -> list[Statement]:
    """Makes the tasks due that have steps, and the parents that may await one of those that have ended."""
    with_steps = {row.id for row in rows if row.steps is not None}
    parents = {row.parent_task_id for row in rows if row.parent_task_id and row.completed_at}
    return [(sql, list(ids)) for sql, ids in ((_MARK_TASKS, with_steps), (_MARK_PARENTS, parents)) if ids]


def mark_commands(rows: Iterable[LogRow]) -> list[Statement]:
    """Makes the tasks due whose steps these entries write; it follows the statement that adds them to `raft_log`."""
    # The search only spares PostgreSQL the unfolding of other batches: users' data may match too.
    indexes = [row.log_index for row in rows if row.command_type in _COMMANDS or _NAMES_COMMAND.search(row.command_data)]
    return [(_MARK_COMMANDS, indexes, _COMMANDS)] if indexes else []


def put_pages(pages: Sequence[tuple[DueTask, StepPage | None]]) -> list[Statement]:
    """Writes a page of each task: its first if it does not continue the task's rows. None: the cluster has deleted the task, and
    its rows stay."""
    replaced = [task.id for task, page in pages if page is not None and not task.is_continued_by(page)]
    statements: list[Statement] = [(_DELETE, replaced)] if replaced else []
    rows = [_row(task, page, step) for task, page in pages if page is not None for step in page.items]
    # Names that differ only in NUL and its replacement would be one row twice, which PostgreSQL refuses.
    if unique := {row[:6]: row for row in rows}.values():
        columns = zip(*unique, strict=True)
        statements.append((_PUT, *(Documents(one) if at in _DOCUMENT_COLUMNS else one for at, one in enumerate(columns))))
    done = [task for task, page in pages if page is None or page.next_after is None]
    return [*statements, (_UNMARK, [task.id for task in done], [task.marks for task in done])]


def _row(task: DueTask, page: StepPage, step: StepRow) -> tuple[Any, ...]:
    """The arguments of _PUT."""
    error = (None, None) if step.error is None else (_storable(step.error.code), _storable(step.error.message))
    return (
        task.id, page.submit_revision, page.generation, _storable(step.name), _storable(step.key), step.n, step.number,
        step.status, document(step.result), document(step.cost), *error, step.child_id, step.epoch, step.at,
    )  # fmt: skip


def _storable(text: str) -> str:
    """PostgreSQL's TEXT cannot hold NUL."""
    return text.replace("\0", "\ufffd")
