"""Conflicts: read, list, and decide."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from taskquorum.common.ids import is_uuid
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.features.conflicts.schema import ResolveBody
from taskquorum_server.features.state.watch import watch
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_resolve: Final = msgspec.json.Decoder(ResolveBody)
_ID: Final = re.compile(r"(\d{1,18})-(\d{1,9})")


def _unknown() -> NotFoundError:
    return NotFoundError("there is no such conflict", field="id")


def listing(call: Call) -> None:
    """Conflicts, newest first; or each as it is found or settled from now on."""
    params = call.query
    tenant = params.get("tenant", DEFAULT_TENANT)
    if params.get("follow"):
        if unexpected := next((name for name in params if name not in ("follow", "tenant", "consistency")), None):
            raise InvalidError("not together with follow, which streams all conflicts of the tenant", field=unexpected)
        call.query = {"kinds": frozenset({"conflict"}), "tenant": tenant}
        watch(call)
        return
    filters = {"tenant": tenant, **{name: params[name] for name in ("kind", "task", "open") if name in params}}
    lists.answer(call, call.services.state.conflicts, filters)


def get(call: Call) -> None:
    """One conflict."""
    call.read(lambda: _show(call))


def _show(call: Call) -> None:
    revision, found = call.services.state.conflict(call.query.get("tenant", DEFAULT_TENANT), call.name("id"))
    if found is None:
        raise _unknown()
    call.json(found, revision)


def resolve(call: Call) -> None:
    """An operator decides which party of an open conflict continues."""
    found, body = _ID.fullmatch(call.name("id")), call.decode(_resolve)
    if found is None:
        raise _unknown()
    if not is_uuid(body.winner):
        raise InvalidError("the id of one of the conflict's tasks", field="/winner")
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    revision, position = map(int, found.groups())

    def applied(_: Outcome) -> None:
        _show(call)

    call.propose(cmd.ResolveConflict(tenant, revision, position, body.winner, body.loser), applied)
