"""Handlers that pause a schedule, resume it, or submit an extra run."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum.common.ids import new_task_id
from taskquorum.errors import BusyError, InvalidError, NotFoundError
from taskquorum_server._native import Refusal
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.documents.schema import Schedule, ScheduleShown
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.state.keys import show
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.consequences import is_preview, show_consequences
from taskquorum_server.features.tasks.idempotency import idempotency_key
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.submitting import submitted
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import Moment, PreviewMark, Uuid
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.units import wall_us

TRIES_MAX: Final = 5
"""How often an action is tried if other requests keep changing the schedule."""
_CHANGED: Final = (Refusal.STALE_READ, Refusal.PRECONDITION_FAILED)


class ExtraRun(Struct, forbid_unknown_fields=True):
    """An extra run of a schedule. Its tasks get `due_at` as their due time, by default the current time. A retry with the same
    task `id` or `Idempotency-Key` submits nothing more.
    """

    id: Uuid | UnsetType = UNSET
    due_at: Moment | UnsetType = UNSET
    preview: PreviewMark | None = None


_extra_run: Final = msgspec.json.Decoder(ExtraRun)


def pause(call: Call) -> None:
    """Stops a schedule from submitting tasks. Its unfinished runs continue."""
    _set_paused(call, True)


def resume(call: Call) -> None:
    """Resumes a paused schedule at its next due time. The due times in between are skipped."""
    _set_paused(call, False)


def _set_paused(call: Call, paused: bool) -> None:
    def command_for(shown: ScheduleShown) -> cmd.PutDocument:
        stored = Schedule(**{name: getattr(shown, name) for name in Schedule.__struct_fields__ if name != "paused"})
        next_us = 0 if paused else calendars.next_due_us(stored, time.time_ns() // 1000)
        return cmd.PutDocument(
            "schedule",
            stored,
            tenant=shown.tenant,
            name=shown.id,
            next_wall_us=next_us,
            condition=cmd.KeyCondition(revision=shown.revision),
            paused=paused,
        )

    _change(call, command_for, lambda _: show(call, *_stored(call), 200))


def run(call: Call, planning: NodeContext, room: Room) -> None:
    """Submits an extra run, even if the schedule is paused.

    Unless the schedule's `overlap` is `cancel`, the extra run waits for the unfinished runs.
    """
    body = call.decode(_extra_run)
    room.check_submit(call.request.body)
    task_id = _run_id(call) if body.id is UNSET else body.id
    due_us = time.time_ns() // 1000 if body.due_at is UNSET else wall_us(body.due_at)
    if due_us <= 1:
        raise InvalidError(f"due_at must be a time after 1970, got {body.due_at}", field="/due_at")
    item: normalize.Submit

    def command_for(shown: ScheduleShown) -> cmd.FireSchedule:
        nonlocal item
        item, command = _extra_firing(shown, task_id, due_us, planning)
        command.preview = body.preview
        return command

    def applied(outcome: Outcome) -> None:
        call.object(submitted(call.state, item, outcome, ()) | {"revision": outcome.revision}, outcome.revision, 202)

    _change(call, command_for, applied)


async def preview_run(call: Call, planning: NodeContext) -> None:
    """Lists the unfinished runs that an extra run would cancel."""
    await call.catch_up()
    shown = msgspec.json.decode(_stored(call)[0], type=ScheduleShown)
    await show_consequences(call, _extra_firing(shown, new_task_id(), time.time_ns() // 1000, planning)[1])


def _extra_firing(
    shown: ScheduleShown, task_id: str, due_us: int, planning: NodeContext
) -> tuple[normalize.Submit, cmd.FireSchedule]:
    item = normalize.submit(calendars.task_body(shown, shown.tenant, task_id), "", planning)
    assert isinstance(item.command, cmd.Submit)
    overlap = "cancel" if shown.overlap == "cancel" else "queue"
    return item, cmd.FireSchedule(
        shown.tenant, shown.id, shown.revision, due_us, 0, overlap=overlap, submit=item.command, is_extra=True
    )


def _run_id(call: Call) -> str:
    """Returns a task id that is derived from the request's idempotency key, or a new id if there is no key."""
    if not (key := idempotency_key(call)):
        return new_task_id()
    return str(uuid.uuid5(uuid.NAMESPACE_OID, repr((call.query.get("tenant", DEFAULT_TENANT), call.name("id"), key))))


def _change(
    call: Call, command_for: Callable[[ScheduleShown], cmd.Command], then: Callable[[Outcome], None], tries: int = TRIES_MAX
) -> None:
    """Proposes a command for the schedule's current revision, and starts again if the schedule changes in between."""

    def propose() -> None:
        call.propose_all((command_for(msgspec.json.decode(_stored(call)[0], type=ScheduleShown)),), applied, call.fail)

    def applied(outcomes: Sequence[Outcome]) -> None:
        if not outcomes[0].refusal:
            then(outcomes[0])
        elif outcomes[0].refusal not in _CHANGED or is_preview(outcomes[0]):
            raise problems.from_outcome(outcomes[0])
        elif tries > 1:
            _change(call, command_for, then, tries - 1)
        else:
            raise BusyError("other requests keep changing the schedule. Send the request again", retry_after_s=1)

    call.node.await_read_index(propose, call.fail)


def _stored(call: Call) -> tuple[bytes, int, int]:
    """Returns the schedule's JSON, the cluster's revision, and the revision at which the schedule last changed."""
    name = call.name("id")
    revision, text, own_revision = call.state.document("schedule", call.query.get("tenant", DEFAULT_TENANT), name)
    if text is None:
        raise NotFoundError(f"the schedule {name[:100]!r} was not found. Check the name and the tenant", field="id")
    return text, revision, own_revision
