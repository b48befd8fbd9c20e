"""The methods of `AsyncClient` for keys, leases and transactions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Final, TypeVar, cast

import orjson

from taskquorum import responses
from taskquorum.client.base import page
from taskquorum.client.blobs import BlobCalls
from taskquorum.client.body_limits import send_fitted
from taskquorum.client.task import Page, Value
from taskquorum.client.transaction import (
    ATTEMPTS,
    Transaction,
    pause_s,
    too_many_attempts,
)
from taskquorum.client.transport import Answer
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.offloading import offload_member, offload_tasks
from taskquorum.common.protocol import KEY_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.urls import segment, state_path
from taskquorum.errors import InvalidError, ProblemError, ServerUnreachableError

T = TypeVar("T")

WRITE_HOOKS: Final[list[Callable[[set[str], bool], AbstractAsyncContextManager[Mapping[str, str]]]]] = []
"""Each gets the keys of a write and whether it is conditional, encloses it, and gives the headers that name its task. The agent
adds one.
"""


class StateCalls(BlobCalls):
    """Methods for the replicated key-value store. They build on `BlobCalls`, because large values are stored as blobs."""

    def _of_tenant(self, **given: str | None) -> dict[str, str]:
        return {name: value for name, value in {"tenant": self.tenant, **given}.items() if value is not None}

    # ---- keys -----------------------------------------------------------------------------------

    async def kv_put(
        self, key: str, value: Any, *, if_match: int | None = None, if_absent: bool = False, lease: str | None = None
    ) -> responses.KeyWritten:
        """Writes a key. The write is applied once, even if it has to be retried on another node.

        Args:
            key: The key.
            value: Any JSON value.
            if_match: Write only if the key is at this revision.
            if_absent: Write only if the key does not exist.
            lease: The id of a lease. The key is deleted when the lease ends.

        Raises:
            PreconditionFailedError: The condition is not met. The error has the key's current state.
            NotJsonError: The value cannot be encoded as JSON.
        """
        if if_absent and if_match is not None:
            raise InvalidError("if_match and if_absent cannot be combined. Pass only one of them", field="if_absent")
        step = {"key": key, "value": orjson.Fragment(encode(value, f"the value of {key!r}"))}
        step |= {} if lease is None else {"lease": lease}
        return cast("responses.KeyWritten", await self._alone("put", step, 0 if if_absent else if_match))

    async def kv_get(self, key: str, *, local: bool = False, revision: int | None = None) -> Value:
        """Reads a key. By default, the read is linearizable: it sees every write that was acknowledged before it.

        Args:
            key: The key.
            local: Read from the responding node's own copy, which may be out of date.
            revision: Read the key as it was at this revision.

        Raises:
            NotFoundError: The key does not exist.
            GoneError: The revision has been compacted.
        """
        at = None if revision is None else str(revision)
        params = self._of_tenant(consistency="local" if local else None, revision=at)
        answer = await self.link.call("GET", state_path(key), params=params)
        found = _value(await self._loaded(answer, answer.body))
        if found.key != key:
            raise ServerUnreachableError(
                f"requested the key {key!r}, got {found.key!r}: a proxy on the way rewrites paths. Configure it to pass "
                "paths through unchanged"
            )
        return found

    async def kv_list(
        self, prefix: str = "", *, revision: int | None = None, limit: int = 100, cursor: str | None = None
    ) -> Page[responses.Key]:
        """Returns one page of the keys that start with `prefix`, sorted by name. Each item has the same fields as a `Value`."""
        at = None if revision is None else str(revision)
        params = self._of_tenant(prefix=prefix or None, revision=at, limit=str(limit), cursor=cursor)
        return page(await self.link.call("GET", "/state", params=params))

    async def kv_delete(self, key: str, *, if_match: int | None = None) -> None:
        """Deletes a key. The deletion is applied once, even if it has to be retried.

        Raises:
            NotFoundError: The key does not exist.
            PreconditionFailedError: The key is not at the revision `if_match`. The error has the key's current state.
        """
        await self._alone("delete", {"key": key}, if_match)

    async def _alone(self, verb: str, step: dict[str, Any], if_revision: int | None) -> Mapping[str, Any]:
        """Sends one operation as a transaction, whose idempotency key makes retries safe.

        A plain `PUT` that was applied twice would overwrite any write that another client made in between.
        """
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
        """Creates a lease and returns its id.

        Unless it is renewed within `ttl_ms`, the lease expires and its keys are deleted.
        """
        body = {"id": lease or uuid7(), "ttl_ms": ttl_ms}
        answer = await self.link.call("POST", "/leases", json=body, params=self._of_tenant(), safe=True)
        return str(answer.body["id"])

    async def renew_lease(self, lease: str) -> None:
        """Resets a lease's time to live. Raises NotFoundError if the lease has expired."""
        await self.link.call("POST", f"/leases/{segment(lease)}/renew", json={}, params=self._of_tenant(), safe=True)

    async def lease(self, lease: str) -> responses.LeaseShown:
        """Returns a lease's remaining time and its keys. Raises NotFoundError if the lease has expired."""
        shown: responses.LeaseShown = (await self.link.call("GET", f"/leases/{segment(lease)}", params=self._of_tenant())).body
        return shown

    async def revoke_lease(self, lease: str) -> None:
        """Ends a lease immediately and deletes its keys."""
        await self.link.call("DELETE", f"/leases/{segment(lease)}", params=self._of_tenant())

    # ---- transactions ---------------------------------------------------------------------------

    async def txn(self, body: Mapping[str, Any], *, idempotency_key: str | None = None) -> responses.TransactionDone:
        """Runs an atomic transaction. It is applied once, even if it has to be retried on another node.

        Args:
            body: The body of `POST /txn`, with the lists `if`, `then` and `else`.
            idempotency_key: Sending again with the same key does not apply the transaction again.

        Raises:
            ProblemError: An operation was rejected, and nothing was applied. `extra["index"]` is the operation's position.
        """
        headers = {"Idempotency-Key": idempotency_key or uuid7()}
        tenant = {} if self.tenant is None else {"tenant": self.tenant}
        wire: dict[str, Any] = {**tenant, **body}

        async def send(fitted: Mapping[str, Any]) -> Answer:
            if len(raw := encode(fitted, "the request")) > PAYLOAD_BYTES_MAX:
                fitted = dict(fitted)
                for side in {"then", "else"} & set(fitted):
                    fitted[side] = [await self._offloaded(operation, wire.get("tenant")) for operation in fitted[side]]
                raw = encode(fitted, "the request")
            return await self.link.call("POST", "/txn", body=raw, headers=headers, safe=True)

        writes = _writes(wire)
        is_conditional = bool(wire.get("if")) or any("if_revision" in write for write in writes.values())
        async with AsyncExitStack() as hooks:
            for hook in WRITE_HOOKS:
                headers |= await hooks.enter_async_context(hook(set(writes), is_conditional))
            answer = await send_fitted(send, wire, lambda: self._blobs(wire.get("tenant")))
        shown: responses.TransactionDone = await self._loaded(answer, answer.body)
        return shown

    async def _offloaded(self, operation: Mapping[str, Any], tenant: str | None) -> Mapping[str, Any]:
        if "put" in operation:
            return {**operation, "put": await offload_member(self._blobs(tenant), operation["put"], "value", PAYLOAD_BYTES_MAX)}
        if "submit" in operation:
            return {**operation, "submit": await offload_tasks(self._blobs(tenant), operation["submit"])}
        return operation

    async def transaction(self, body: Callable[[Transaction], Awaitable[T]], *, attempts: int = ATTEMPTS) -> T:
        """Runs a function as an optimistic transaction, and returns the function's result.

        The function reads from a consistent snapshot, and its writes are applied atomically when it returns. If a key that it
        read has changed in the meantime, nothing is applied and the function runs again after a short pause. It should therefore
        have no other side effects.

        Args:
            body: The function, which receives the transaction as its argument.
            attempts: The maximum number of times to run the function.

        Raises:
            ConflictError: With the code `transaction_conflict`, if every attempt conflicted with another write.
        """
        for attempt in range(1, attempts + 1):
            txn = Transaction(self)
            result = await body(txn)
            if await txn.commit():
                return result
            if attempt < attempts:
                await asyncio.sleep(pause_s(attempt))
        raise too_many_attempts(attempts)


def _writes(body: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    try:
        return {
            one[verb]["key"]: one[verb]
            for side in ("then", "else")
            for one in body.get(side, ())
            for verb in ("put", "delete")
            if verb in one
        }
    except TypeError, KeyError:  # The server explains what is wrong with the body.
        return {}


def _check_key(key: str) -> None:
    """Raises the same errors as `PUT /state/{key}`, which are clearer than the schema errors of a transaction."""
    if not key:
        raise InvalidError("the key must not be empty", field="key")
    if len(key.encode(errors="replace")) > KEY_BYTES_MAX:
        raise ProblemError(
            f"a key must be at most {KEY_BYTES_MAX} bytes long, got {len(key.encode(errors='replace'))}",
            status=413,
            code="key_too_large",
            field="key",
        )


def _value(body: Mapping[str, Any]) -> Value:
    return Value(
        key=str(body["key"]),
        value=body["value"],
        revision=int(body["revision"]),
        create_revision=int(body["create_revision"]),
        version=int(body["version"]),
        lease=body.get("lease"),
    )
