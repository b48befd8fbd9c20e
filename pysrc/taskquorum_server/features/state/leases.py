"""Handlers for leases. A lease lasts for a set time unless it is renewed, and its keys are deleted when it ends."""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum.common.ids import new_task_id
from taskquorum.errors import NotFoundError
from taskquorum_server.features.state.schema import LeaseGrant
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_grant: Final = msgspec.json.Decoder(LeaseGrant)
_empty: Final = msgspec.json.Decoder(EmptyBody)


def grant(call: Call) -> None:
    """Grants a lease. An id is generated if the request has none."""
    body = call.decode(_grant)
    lease = new_task_id() if body.id is msgspec.UNSET else body.id

    def applied(outcome: Outcome) -> None:
        shown = {"id": lease, "ttl_ms": body.ttl_ms, "revision": outcome.key_revision}
        call.object(shown, outcome.revision, 200 if outcome.replayed else 201)

    call.propose(cmd.GrantLease(call.query.get("tenant", DEFAULT_TENANT), lease, body.ttl_ms), applied)


def _change(call: Call, command: type[cmd.RenewLease] | type[cmd.RevokeLease]) -> None:
    lease = call.name("id")
    call.propose(
        command(call.query.get("tenant", DEFAULT_TENANT), lease),
        lambda outcome: call.object({"id": lease, "revision": outcome.revision}, outcome.revision),
    )


def renew(call: Call) -> None:
    """Renews a lease for its full time to live."""
    call.decode(_empty)
    _change(call, cmd.RenewLease)


def revoke(call: Call) -> None:
    """Ends a lease immediately and deletes its keys."""
    _change(call, cmd.RevokeLease)


def get(call: Call) -> None:
    """Returns a lease with its remaining time and its keys."""
    lease = call.name("id")
    tenant = call.query.get("tenant", DEFAULT_TENANT)

    def show() -> None:
        revision, text = call.state.lease(tenant, lease)
        if text is None:
            raise NotFoundError(
                f"the lease {lease!r} was not found. It may have expired or been revoked; create a new one with POST "
                "/api/v1/leases",
                field="id",
                revision=revision,
            )
        call.json(text, revision)

    call.read(show)
