"""Handlers that read, list and resolve conflicts, and list claims."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from taskquorum.common.ids import is_uuid
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.features.conflicts.schema import ResolveBody
from taskquorum_server.features.state.event_tail import EventTail
from taskquorum_server.features.state.watch import watch
from taskquorum_server.features.tasks.consequences import show_consequences
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.tasks.search import SCAN_MS
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd

_resolve: Final = msgspec.json.Decoder(ResolveBody)
_ID: Final = re.compile(r"(\d{1,18})-(\d{1,9})")


def _unknown() -> NotFoundError:
    return NotFoundError(
        "the conflict was not found. Check the id and the tenant; GET /api/v1/conflicts lists the conflicts", field="id"
    )


def listing(call: Call, tail: EventTail) -> None:
    """Lists conflicts, newest first. With `follow`, streams conflicts as they are detected or resolved."""
    params = call.query
    tenant = params.get("tenant", DEFAULT_TENANT)
    if params.get("follow"):
        if unexpected := next((name for name in params if name not in ("follow", "tenant", "consistency")), None):
            raise InvalidError(
                f"the parameter {unexpected} cannot be combined with 'follow', which streams all of the tenant's "
                "conflicts. Remove one of the two",
                field=unexpected,
            )
        call.query = {"kinds": frozenset({"conflict"}), "tenant": tenant}
        watch(call, tail)
        return
    filters = {"tenant": tenant, **{name: params[name] for name in ("kind", "task", "open") if name in params}}
    lists.answer(call, call.state.conflicts, filters)


def get(call: Call) -> None:
    call.read(lambda: _show(call))


def _show(call: Call) -> None:
    revision, found = call.state.conflict(call.query.get("tenant", DEFAULT_TENANT), call.name("id"))
    if found is None:
        raise _unknown()
    call.json(found, revision)


def resolve(call: Call) -> None:
    """Resolves an open conflict between tasks, letting the task that the operator chose continue."""
    body = call.decode(_resolve)
    if not is_uuid(body.winner):
        raise InvalidError(
            f"the field 'winner' must be the id of one of the conflict's tasks, got {body.winner!r}", field="/winner"
        )
    call.propose(_decision(call, body), lambda _: _show(call))


async def preview(call: Call) -> None:
    """Lists the tasks that a decision would cancel or interrupt."""
    if "winner" not in call.query:
        raise InvalidError("the parameter winner is missing. Set it to the id of one of the conflict's tasks", field="winner")
    await show_consequences(call, _decision(call, ResolveBody(call.query["winner"], call.query.get("loser", "wait"))))


def _decision(call: Call, body: ResolveBody) -> cmd.ResolveConflict:
    found = _ID.fullmatch(call.name("id"))
    if found is None:
        raise _unknown()
    revision, position = map(int, found.groups())
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    return cmd.ResolveConflict(tenant, revision, position, body.winner, loser=body.loser, preview=body.preview)


def claims(call: Call) -> None:
    """Lists the tasks that hold claims or wait for them, newest first."""
    filters = {"tenant": call.query.get("tenant", DEFAULT_TENANT), "claim": call.query.get("resource", ""), "scan_ms": SCAN_MS}
    lists.answer(call, call.state.claims, filters)
