"""Gives an idempotency key to each tool call that has none, and passes it on to a retry if the task's id was never delivered.

A call is abandoned when its client disconnects or cancels it, or when it fails. An abandoned call never returns its task's id, so
two calls that both return an id have different tasks. The keys are kept in this node's memory only.
"""

from __future__ import annotations

import hashlib
import uuid
from dataclasses import dataclass

from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum.common.undelivered_keys import UndeliveredKeys
from taskquorum_server.features.tasks.idempotency import body_hash
from taskquorum_server.http.call import Call


@dataclass(eq=False, slots=True)
class KeylessCall:
    owner: str
    request_id: int | str
    digest: str
    key: str


class KeylessCalls:
    """This node's open and abandoned tool calls that start a task without a key."""

    def __init__(self) -> None:
        self._undelivered = UndeliveredKeys()
        self._open: dict[tuple[str, int | str], set[KeylessCall]] = {}

    def begin(self, call: Call, request_id: int | str, body: bytes) -> KeylessCall:
        """Opens a call that submits `body`. It must end with `deliver` or `abandon`."""
        owner = _owner(call)
        digest = body_hash(body)
        keyless = KeylessCall(owner, request_id, digest, self._undelivered.take(owner, digest) or f"mcp-{uuid.uuid4()}")
        self._open.setdefault((owner, request_id), set()).add(keyless)
        return keyless

    def deliver(self, keyless: KeylessCall) -> bool:
        """Ends a call that has a result. Returns False if it was abandoned, and the result must therefore be withheld."""
        return self._close(keyless)

    def abandon(self, keyless: KeylessCall) -> None:
        if self._close(keyless):
            self._undelivered.keep(keyless.owner, keyless.digest, keyless.key)

    def cancel(self, call: Call, request_id: int | str) -> None:
        """Abandons the caller's open call with this id. Clients that share a token may use the same id, and then none is."""
        found = self._open.get((_owner(call), request_id), set())
        if len(found) == 1:
            self.abandon(next(iter(found)))

    def _close(self, keyless: KeylessCall) -> bool:
        """Returns whether the call was still open."""
        name = (keyless.owner, keyless.request_id)
        found = self._open.get(name, set())
        if keyless not in found:
            return False
        found.remove(keyless)
        if not found:
            del self._open[name]
        return True


def _owner(call: Call) -> str:
    """Identifies the token and the tenant. The token itself is included, because several JWTs can have the same subject."""
    tenant = call.query.get("tenant") or call.tenant or DEFAULT_TENANT
    parts = (call.principal.id, tenant, call.headers.get("authorization"))
    return hashlib.sha256(ascii(parts).encode()).hexdigest()
