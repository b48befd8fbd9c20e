"""Shows what the release of a restored cluster will do, and releases it (invariants.md: restore-repeats-nothing)."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from typing import Final

import msgspec
from msgspec import Struct

from taskquorum.common.protocol import END_STATUSES
from taskquorum.errors import ConflictError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents.listing import all_documents
from taskquorum_server.features.schedules import missed_runs
from taskquorum_server.features.schedules.due_times import Due, due_until
from taskquorum_server.features.tokens.schema import TokenShown
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node import restore
from taskquorum_server.node.restore import Restore

DUE_TIMES_SHOWN_MAX: Final = 30


class ConfirmRestoreBody(Struct, forbid_unknown_fields=True):
    """`keep_tokens` must be true if unexpired tokens from the backup remain. `nothing_ran` declares that the earlier cluster ran
    no task after the backup, so that no effect needs a decision.
    """

    keep_tokens: bool = False
    nothing_ran: bool = False


class MissedSchedule(Struct):
    """A schedule with the due times that get no run, because they lie before the release. `due_times` has the newest 30."""

    tenant: str
    id: str
    count: int
    due_times: list[datetime]


class RestoreShown(Struct):
    """What the release of a restored cluster does. The lists are empty and `backup_at` is null if it is not on hold."""

    on_hold: bool
    backup_at: datetime | None
    """The time of the backup's last write."""
    unfinished_tasks: int
    tokens: list[TokenShown]
    """The unexpired tokens from the backup."""
    schedules: list[MissedSchedule]


class _Status(Struct):
    tasks: dict[str, int] = {}


_body: Final = msgspec.json.Decoder(ConfirmRestoreBody)
_tokens: Final = msgspec.json.Decoder(list[TokenShown])


def show(call: Call) -> None:
    """Shows what `POST /cluster/confirm-restore` will do."""

    def read() -> None:
        restored = restore.read(call.state.document)
        reads.run(call, lambda: _shown(call.state, restored), call.object)

    call.read(read)


def confirm(call: Call) -> None:
    """Releases a restored cluster, and responds with what that has done. A repeated request changes nothing."""
    body = call.decode(_body)

    def read() -> None:
        revision = call.state.document("restore", "", "")[2]
        restored = restore.read(call.state.document)
        reads.run(call, lambda: _shown(call.state, restored), lambda shown: release(restored, revision, shown))

    def release(restored: Restore, revision: int, shown: RestoreShown) -> None:
        if not restored.is_held:
            call.object(shown)
            return
        if shown.tokens and not body.keep_tokens:
            raise ConflictError(
                f"the backup has {len(shown.tokens)} tokens, which may have been revoked since. Revoke them, or set keep_tokens",
                code="restored_tokens",
                field="/keep_tokens",
            )
        released = msgspec.structs.replace(restored, is_held=False)
        released.gaps = [*restored.gaps, (restored.backup_wall_us, time.time_ns() // 1000)]
        if not body.nothing_ran:
            released.doubted_below_revision = restored.first_revision
            released.doubted_until_wall_us = released.released_us
        shown.on_hold = False
        command = cmd.PutDocument("restore", released, condition=cmd.KeyCondition(revision=revision))
        call.propose(command, lambda outcome: call.object(shown, outcome.revision))

    call.node.await_read_index(read, call.fail)


def _shown(state: StateReader, restored: Restore) -> RestoreShown:
    tasks = msgspec.json.decode(state.status(), type=_Status).tasks
    unfinished = sum(count for status, count in tasks.items() if status not in END_STATUSES)
    if not restored.is_held:
        return RestoreShown(False, None, unfinished, [], [])
    now_us = time.time_ns() // 1000
    stored = (token for token in all_documents(state, "token", "", _tokens) if token.revision < restored.first_revision)
    tokens = [token for token in stored if token.expires_at is None or token.expires_at > _moment(now_us)]
    schedules = [_missed(item, now_us) for item in due_until(state, now_us)]
    return RestoreShown(True, _moment(restored.backup_wall_us), unfinished, tokens, schedules)


def _missed(item: Due, now_us: int) -> MissedSchedule:
    missed = missed_runs.missed(item.schedule, item.due_us, now_us, DUE_TIMES_SHOWN_MAX)
    due_times = [*item.owed_us, *missed.newest][-DUE_TIMES_SHOWN_MAX:]
    return MissedSchedule(item.tenant, item.name, len(item.owed_us) + missed.total, [_moment(at) for at in due_times])


def _moment(wall_us: int) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=wall_us)
