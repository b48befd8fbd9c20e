"""Recognises a submit that was accepted before. It adds no tasks, so it must get its original answer even on a full node."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum_server.http.caller import Caller
from taskquorum_server.process.turns import paced


class _Identity(msgspec.Struct):
    id: str | None = None
    idempotency_key: str | None = None
    tenant: str | None = None


_decode = msgspec.json.Decoder(_Identity).decode


def are_repeats(caller: Caller, bodies: Iterable[bytes], header_key: str) -> bool:
    """Returns whether each of the submits has the id or the idempotency key of an earlier one."""
    return all(_is_repeat(caller, body, header_key) for body in paced(list(bodies)))


def _is_repeat(caller: Caller, body: bytes, header_key: str) -> bool:
    try:
        given = _decode(body)
        task_id = uuid_bytes(given.id) if given.id else None
    except ValueError:
        return False
    if task_id is not None and caller.state.task_status(task_id)[1] >= 0:
        return True
    key = header_key or given.idempotency_key
    return bool(key and caller.state.has_idempotency_key(caller.tenant or given.tenant or DEFAULT_TENANT, key))
