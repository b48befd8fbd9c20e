"""Converts lock requests to commands and their outcomes to responses, for single requests and transactions alike."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct

from taskquorum.errors import InvalidError
from taskquorum_server.features.locks.schema import TTL_MS_DEFAULT, LockAcquire, LockToken
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome


class LockOutcome(Struct):
    """The outcome of a command on a lock."""

    token: int
    expires_in_ms: int
    asked: int


outcome_decoder: Final = msgspec.json.Decoder(LockOutcome)


def lock_owner(body: LockAcquire | LockToken, at: str) -> cmd.LockOwner | None:
    """Returns the lock owner named in the body, or None if there is none.

    Raises InvalidError unless the body has either only `owner`, or both `task_id` and `epoch`.
    """
    if body.owner is not UNSET:
        if body.task_id is not UNSET or body.epoch is not UNSET:
            raise InvalidError(
                "a lock cannot be owned by both a name and a task. Send either the field 'owner', or the fields 'task_id' "
                "and 'epoch'",
                field=f"{at}/owner",
            )
        return cmd.LockOwner(name=body.owner)
    if body.task_id is UNSET and body.epoch is UNSET:
        return None
    if body.task_id is UNSET or body.epoch is UNSET:
        missing = "task_id" if body.task_id is UNSET else "epoch"
        raise InvalidError(
            f"the field {missing!r} is missing. Send both task_id and epoch for a lock that a task owns",
            code="missing_field",
            field=f"{at}/{missing}",
        )
    return cmd.LockOwner(task_id=body.task_id, epoch=body.epoch)


def acquire_command(tenant: str, name: str, body: LockAcquire, at: str = "") -> cmd.AcquireLock:
    """Builds the command that acquires a lock. `at` is the JSON pointer of `body` in the request. Raises InvalidError."""
    owner = lock_owner(body, at)
    if owner is None:
        raise InvalidError(
            "the lock request names no owner. Send either the field 'owner', or the fields 'task_id' and 'epoch'",
            code="missing_field",
            field=f"{at}/owner",
        )
    ttl_ms = body.ttl_ms if body.ttl_ms is not UNSET else (TTL_MS_DEFAULT if owner.name else 0)
    shared = body.mode == "shared"
    if at and (body.keep != "attempt" or body.yields):
        raise InvalidError(
            "the fields 'keep' and 'yields' cannot be used in a transaction. Remove them, or acquire the lock in a "
            "separate request",
            field=f"{at}/keep",
        )
    return cmd.AcquireLock(
        tenant,
        name,
        owner,
        ttl_ms=ttl_ms,
        wait_ms=body.wait_ms,
        shared=shared,
        order=body.order,
        priority=body.priority,
        policy=body.policy,
        keep=body.keep,
        yields=body.yields,
        gives_way=body.yields and body.gives_way,
        enclosing_owners=[] if at else body.enclosing_owners,  # A transaction never waits.
    )


def grant_answer(outcome: Outcome) -> dict[str, Any]:
    """Returns the response body for a granted lock."""
    lock = outcome_decoder.decode(outcome.lock or b"{}")
    return {"token": lock.token, "expires_in_ms": lock.expires_in_ms or None, "revision": outcome.revision}
