"""The API's form of the rows that the mirror copies. User data is kept as raw JSON text."""

from __future__ import annotations

from msgspec import Raw, Struct


class StepCount(Struct, frozen=True):
    """The number of steps that a task has stored. It is 0 after a checkpoint has replaced them."""

    count: int


class TaskRow(Struct, frozen=True):
    """A task's mirrored columns. `steps` is null if the task never had steps."""

    id: str
    parent_task_id: str | None
    task_type: str
    task_data: Raw
    status: str
    assigned_agent_id: str | None
    created_at: str | None
    started_at: str | None
    completed_at: str | None
    dependencies: list[str]
    priority: int
    retry_count: int
    tenant: str
    steps: StepCount | None = None
    session: str | None = None
    budget: str | None = None


class LogRow(Struct, frozen=True):
    """An entry of the Raft log."""

    log_index: int
    term: int
    command_type: str
    command_data: Raw
    committed: bool
    timestamp: str | None


class ForgottenTask(Struct, frozen=True):
    """A task that retention deleted before it could be read. `last` is the object in its last event, and `at` is that event's
    time.
    """

    id: str
    at: str | None
    last: Raw


class TaskChanges(Struct, frozen=True):
    """A message of `GET /tasks/changes`. All changes up to `revision` have been sent; the rows may also include later changes."""

    revision: int
    items: list[TaskRow]
    forgotten: list[ForgottenTask]
