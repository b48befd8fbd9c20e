"""Validates the step records in a request and converts them to the parts of a command."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET, Raw, UnsetType

from taskquorum.common.protocol import JSON_DEPTH_MAX, SAFE_DEFAULTS_VERSION
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._http import scan_json
from taskquorum_server._native import ENTRY_NOTES_BYTES_MAX, ERROR_DETAILS_BYTES_MAX, TASK_NOTES_BYTES_MAX, step_commands
from taskquorum_server.features.agents.commands import bounded
from taskquorum_server.features.human_input.questions import add_default_schema, checked_question
from taskquorum_server.features.steps.schema import CallFields, EntryFields, RecordBody, StepIdentity, StepRecord
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node
from taskquorum_server.node.units import wall_us
from taskquorum_server.process.turns import paced


class UsualRecords(cmd.LazyCommands):
    """The `RecordSteps` commands of a request, already encoded by Rust.

    Indexing this object returns a placeholder command with only the task id and the agent id, which is enough to check
    permissions.
    """

    def __init__(self, text: bytes, agent_id: str, task_ids: list[str]) -> None:
        self._text = text
        self.agent_id = agent_id
        self._task_ids = task_ids

    @classmethod
    def of(cls, body: bytes, task_id: str | None) -> UsualRecords | None:
        """Encodes a request in Rust. Returns None if it is invalid, or has a step that is not `begun` or `completed`."""
        found = step_commands(body, task_id)
        return None if found is None or scan_json(body, JSON_DEPTH_MAX) is not None else cls(*found)

    def __len__(self) -> int:
        return len(self._task_ids)

    def __getitem__(self, at: Any) -> Any:
        return cmd.RecordSteps(self._task_ids[at], 0, self.agent_id, 0, ())

    def encoded(self) -> bytes:
        return self._text


def command_of(node: Node, task_id: str, body: RecordBody) -> cmd.RecordSteps:
    steps = [record_of(step, f"/steps/{position}") for position, step in enumerate(paced(body.steps))]
    for step in steps:
        # Agents of the previous release expect any answer, so the default starts only once the upgrade has finished.
        if step.question is not None and node.has_machine_version(SAFE_DEFAULTS_VERSION):
            add_default_schema(step.question)
    notes = task_notes(body.notes)
    warnings = [cmd.Warning(one.code, message=one.message) for one in body.warnings]
    return cmd.RecordSteps(
        task_id,
        body.epoch,
        body.agent_id,
        body.generation,
        steps,
        reads=body.read_revisions,
        notes=notes,
        warnings=warnings,
        sequence=body.sequence,
    )


def record_of(step: StepRecord, at: str) -> cmd.StepRecord:
    """Converts a step record, keeping only the fields that its status uses. `at` is the record's JSON pointer in the request."""
    if (step.error is UNSET) == (step.status == "failed"):
        raise InvalidError(
            "a step must have an error if its status is 'failed', and must not have one otherwise. Its status is "
            f"{step.status!r}",
            field=f"{at}/error",
        )
    if (step.question is UNSET) == (step.status == "asked"):
        raise InvalidError(
            "a step must have a question if its status is 'asked', and must not have one otherwise. Its status is "
            f"{step.status!r}",
            field=f"{at}/question",
        )
    identity = cmd.StepId(step.name, key=step.key, n=step.n)
    record = cmd.StepRecord(identity, state=step.status, round=step.round, cost=step.cost, entry=entry_of(step, at))
    if step.status == "completed":
        record.result = bounded(step.result, f"{at}/result")
        record.advances = step.advances
    elif step.error is not UNSET:
        record.code = step.error.code
        record.message = step.error.message
        record.error_details = _sized(step.error.details, ERROR_DETAILS_BYTES_MAX, f"{at}/error/details")
    elif step.question is not UNSET:
        record.question = checked_question(step.question, f"{at}/question")
    elif step.status == "sleeping" and step.until is not UNSET:
        record.until_wall_us = wall_us(step.until)
    elif step.status == "sleeping":
        record.sleep_ms = step.sleep_ms
    elif step.status == "abandoned":
        record.retry_after_ms = step.retry_after_ms
    elif step.status == "cancel":
        record.cancelled_after = step.cancelled_after
        record.cancel_child = step.cancel_child
    return record


def entry_of(fields: EntryFields, at: str) -> cmd.Entry | None:
    """Returns the journal metadata of a step (kind, order, parent and notes), or None if the request has none."""
    parent = fields.parent if isinstance(fields.parent, StepIdentity) else None
    if fields.kind is UNSET and fields.called_after is UNSET and parent is None and fields.notes is UNSET:
        return None
    return cmd.Entry(
        kind="unspecified" if fields.kind is UNSET else fields.kind,
        called_after=None if fields.called_after is UNSET else fields.called_after,
        parent=None if parent is None else cmd.StepId(parent.name, key=parent.key, n=parent.n),
        notes=_notes(fields.notes, ENTRY_NOTES_BYTES_MAX, f"{at}/notes"),
    )


def call_entry(fields: CallFields, at: str) -> cmd.Entry:
    """Returns the journal metadata of a step that awaits a child task or a graph."""
    entry = entry_of(fields, at) or cmd.Entry()
    entry.may_repeat = fields.may_repeat
    if fields.effects_in_doubt:
        entry.effects_in_doubt = [cmd.EffectInDoubt(name=kept.name, digest=kept.digest) for kept in fields.effects_in_doubt]
    return entry


def task_notes(notes: Raw | UnsetType) -> Raw | None:
    """Returns the notes that replace the task's current notes, or None if the request has none."""
    return _notes(notes, TASK_NOTES_BYTES_MAX, "/notes")


def _notes(notes: Raw | UnsetType, bytes_max: int, field: str) -> Raw | None:
    if notes is not UNSET and not bytes(notes).startswith(b"{"):
        raise InvalidError("the field 'notes' must be a JSON object", field=field)
    return _sized(notes, bytes_max, field)


def _sized(value: Raw | UnsetType, bytes_max: int, field: str) -> Raw | None:
    if value is UNSET:
        return None
    if len(value) > bytes_max:
        detail = f"{field.rpartition('/')[2]} must have at most {bytes_max} bytes, got {len(value)}"
        raise ProblemError(detail, status=413, code="payload_too_large", field=field)
    return value
