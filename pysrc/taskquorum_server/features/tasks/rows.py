"""Rows of the mirror's tables as the API renders them, for clients that copy them: users' JSON stays text."""

from __future__ import annotations

from msgspec import Raw, Struct


class StepCount(Struct, frozen=True):
    """How many steps a task keeps; 0 after it has forgotten them."""

    count: int


class TaskRow(Struct, frozen=True):
    """A task's columns, its tenant, and whether it ever had steps."""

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


class LogRow(Struct, frozen=True):
    """An entry of the log."""

    log_index: int
    term: int
    command_type: str
    command_data: Raw
    committed: bool
    timestamp: str | None


class ForgottenTask(Struct, frozen=True):
    """A task that retention deleted before it was read: `last` is the object of its last event, `at` the event's time."""

    id: str
    at: str | None
    last: Raw


class TaskChanges(Struct, frozen=True):
    """A message of `GET /tasks/changes`: what changed up to `revision`, or rows on the way to the next."""

    revision: int
    items: list[TaskRow]
    forgotten: list[ForgottenTask]
