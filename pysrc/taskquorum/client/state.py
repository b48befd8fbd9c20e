"""The calls of `AsyncClient` on keys, leases and transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar

import orjson

from taskquorum.client.blobs import BlobCalls
from taskquorum.client.operations import page
from taskquorum.client.task import Page, Value
from taskquorum.client.transaction import (
    ATTEMPTS,
    Transaction,
    pause_s,
    too_many_attempts,
)
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.offloading import offload_member, offload_tasks
from taskquorum.common.protocol import KEY_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.urls import segment, state_path
from taskquorum.errors import InvalidError, ProblemError, ServerUnreachableError

T = TypeVar("T")


class StateCalls(BlobCalls):
    """Errors as `AsyncClient` raises them."""

    def _of_tenant(self, **given: str | None) -> dict[str, str]:
        return {name: value for name, value in {"tenant": self.tenant, **given}.items() if value is not None}

    # ---- keys -----------------------------------------------------------------------------------

    async def kv_put(
        self, key: str, value: Any, *, if_match: int | None = None, if_absent: bool = False, lease: str | None = None
    ) -> Mapping[str, Any]:
        """Writes a key. With `if_match` only at that revision, with `if_absent` only when there is none; it goes when
        `lease` ends.

        Raises PreconditionFailedError with what is there, NotJsonError for a value that JSON cannot hold. It is done once, also
        when an answer is lost and the request goes to another server.
        """
        if if_absent and if_match is not None:
            raise InvalidError("only one of if_match and if_absent", field="if_absent")
        step = {"key": key, "value": orjson.Fragment(encode(value, f"the value of {key!r}"))}
        step |= {} if lease is None else {"lease": lease}
        return await self._alone("put", step, 0 if if_absent else if_match)

    async def kv_get(self, key: str, *, local: bool = False, revision: int | None = None) -> Value:
        """Reads a key, linearizably unless `local`; with `revision` as it was then. Raises NotFoundError, and GoneError for a
        revision that is compacted."""
        at = None if revision is None else str(revision)
        params = self._of_tenant(consistency="local" if local else None, revision=at)
        answer = await self.link.call("GET", state_path(key), params=params)
        found = _value(await self._loaded(answer, answer.body))
        if found.key != key:
            raise ServerUnreachableError(f"requested the key {key!r}, got {found.key!r}: a proxy on the way rewrites paths")
        return found

    async def kv_list(
        self, prefix: str = "", *, revision: int | None = None, limit: int = 100, cursor: str | None = None
    ) -> Page:
        """One page of the keys that begin with `prefix`, by name: the items are objects like a key's."""
        at = None if revision is None else str(revision)
        params = self._of_tenant(prefix=prefix or None, revision=at, limit=str(limit), cursor=cursor)
        return page(await self.link.call("GET", "/state", params=params))

    async def kv_delete(self, key: str, *, if_match: int | None = None) -> None:
        """Deletes a key, once. Raises NotFoundError, or PreconditionFailedError with what is there."""
        await self._alone("delete", {"key": key}, if_match)

    async def _alone(self, verb: str, step: dict[str, Any], if_revision: int | None) -> Mapping[str, Any]:
        """One operation as a transaction, whose idempotency key lets it be sent again. A plain `PUT` that is done twice undoes
        what others have written in between."""
        _check_key(step["key"])
        if if_revision is not None:
            step["if_revision"] = if_revision
        try:
            done = await self.txn({"then": [{verb: step}]})
        except ProblemError as problem:
            problem.extra.pop("index", None)
            problem.field = (problem.field or "").removeprefix(f"/then/0/{verb}") or None
            raise
        result: Mapping[str, Any] = done["results"][0]
        return result

    # ---- leases ---------------------------------------------------------------------------------

    async def grant_lease(self, ttl_ms: int, lease: str | None = None) -> str:
        """Grants a lease and returns its id; unless it is renewed within `ttl_ms`, it ends, and its keys with it."""
        body = {"id": lease or uuid7(), "ttl_ms": ttl_ms}
        answer = await self.link.call("POST", "/leases", json=body, params=self._of_tenant(), safe=True)
        return str(answer.body["id"])

    async def renew_lease(self, lease: str) -> None:
        """Begins its time anew. Raises NotFoundError once it has ended."""
        await self.link.call("POST", f"/leases/{segment(lease)}/renew", json={}, params=self._of_tenant(), safe=True)

    async def lease(self, lease: str) -> Mapping[str, Any]:
        """What is left of it, and its keys. Raises NotFoundError once it has ended."""
        shown: Mapping[str, Any] = (await self.link.call("GET", f"/leases/{segment(lease)}", params=self._of_tenant())).body
        return shown

    async def revoke_lease(self, lease: str) -> None:
        """Ends it now, and its keys with it."""
        await self.link.call("DELETE", f"/leases/{segment(lease)}", params=self._of_tenant())

    # ---- transactions ---------------------------------------------------------------------------

    async def txn(self, body: Mapping[str, Any], *, idempotency_key: str | None = None) -> Mapping[str, Any]:
        """One transaction as `POST /txn` takes it: `{"if": […], "then": […], "else": […]}`. Sent again on another server
        when an answer is lost, and done once.

        Raises ProblemError for an operation that was refused, and then nothing was done; `extra["index"]` says which.
        """
        headers = {"Idempotency-Key": idempotency_key or uuid7()}
        tenant = {} if self.tenant is None else {"tenant": self.tenant}
        wire: dict[str, Any] = {**tenant, **body}
        if len(raw := encode(wire, "the request")) > PAYLOAD_BYTES_MAX:
            for side in {"then", "else"} & set(wire):
                wire[side] = [await self._offloaded(operation, wire.get("tenant")) for operation in wire[side]]
            raw = encode(wire, "the request")
        answer = await self.link.call("POST", "/txn", body=raw, headers=headers, safe=True)
        shown: Mapping[str, Any] = await self._loaded(answer, answer.body)
        return shown

    async def _offloaded(self, operation: Mapping[str, Any], tenant: str | None) -> Mapping[str, Any]:
        if "put" in operation:
            return {**operation, "put": await offload_member(self._blobs(tenant), operation["put"], "value", PAYLOAD_BYTES_MAX)}
        if "submit" in operation:
            return {**operation, "submit": await offload_tasks(self._blobs(tenant), operation["submit"])}
        return operation

    async def transaction(self, body: Callable[[Transaction], Awaitable[T]], *, attempts: int = ATTEMPTS) -> T:
        """Runs `body(txn)` and then does, at once, all that it added to `txn`; returns what it returned.

        What it read through `txn` is one state of the past; when something of that has changed meanwhile, nothing is done and
        `body` runs again, after a growing pause, so it must not do anything else that counts. Raises ConflictError
        `transaction_conflict` after `attempts` runs.
        """
        for attempt in range(1, attempts + 1):
            txn = Transaction(self)
            result = await body(txn)
            if await txn.commit():
                return result
            if attempt < attempts:
                await asyncio.sleep(pause_s(attempt))
        raise too_many_attempts(attempts)


def _check_key(key: str) -> None:
    """As `PUT /state/{key}` answers: a transaction would say that its body is not as its schema."""
    if not key:
        raise InvalidError("a key has at least one character", field="key")
    if len(key.encode(errors="replace")) > KEY_BYTES_MAX:
        raise ProblemError(f"a key has at most {KEY_BYTES_MAX} bytes", status=413, code="key_too_large", field="key")


def _value(body: Mapping[str, Any]) -> Value:
    return Value(
        key=str(body["key"]),
        value=body["value"],
        revision=int(body["revision"]),
        create_revision=int(body["create_revision"]),
        version=int(body["version"]),
        lease=body.get("lease"),
    )
