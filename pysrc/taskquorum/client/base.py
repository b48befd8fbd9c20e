"""The base class of the client's method groups.

`AsyncClient` has one group of methods for each part of the HTTP API. The groups do not inherit from each other. The connection,
the tenant and the helpers that several groups need are defined here.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from taskquorum.client.blob_transfer import BlobTransfer
from taskquorum.client.body_limits import send_fitted
from taskquorum.client.documents import Documents
from taskquorum.client.lost_zones import warning_headers
from taskquorum.client.outages import Patience
from taskquorum.client.task import Page
from taskquorum.client.transport import Answer, Link
from taskquorum.common import offloading
from taskquorum.common.json_values import encode
from taskquorum.common.large_arguments import offload_arguments
from taskquorum.common.protocol import BODY_BYTES_MAX


class ClientBase:
    """The state and the request helpers that all method groups share."""

    link: Link
    """The connection to the cluster."""
    tenant: str | None
    """The tenant that requests are made for. None means the token's tenant, or else the default tenant."""

    async def _post(self, path: str, body: Any, *, safe: bool = False) -> Mapping[str, Any]:
        answer: Mapping[str, Any] | None = (await self.link.call("POST", path, json=body, safe=safe)).body
        return answer or {}

    def _tenant_params(self, tenant: str | None) -> dict[str, str]:
        """Returns the query parameter for `tenant`, which defaults to the client's tenant."""
        tenant = self.tenant if tenant is None else tenant
        return {} if tenant is None else {"tenant": tenant}

    def _documents(self) -> Documents:
        return Documents(self.link, self.tenant)

    def _blobs(self, tenant: str | None = None) -> BlobTransfer:
        return BlobTransfer(self.link, tenant or self.tenant, follows_references=True)

    async def _loaded(self, answer: Answer, value: Any) -> Any:
        """Returns a part of a response's body, after downloading the large values in it that were stored as blobs."""
        return await offloading.load(self._blobs(), value) if answer.has_blobs else value

    def _with_tenant(self, wire: dict[str, Any]) -> dict[str, Any]:
        if self.tenant is not None:
            wire.setdefault("tenant", self.tenant)
        return wire

    async def _post_tasks(
        self, wire: Mapping[str, Any], what: str, headers: Mapping[str, str] | None = None, **options: Any
    ) -> Answer:
        """Submits one task or graph. It must have an id or an idempotency key, because the request may be retried."""
        whole = encode(wire, what)
        headers = {**(headers or {}), **warning_headers([wire], [whole])}

        async def send(fitted: Mapping[str, Any]) -> Answer:
            is_unchanged = fitted is wire and len(whole) <= BODY_BYTES_MAX
            body = whole if is_unchanged else await self._submit_body(fitted, what)
            return await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=True, **options)

        return await send_fitted(send, wire, lambda: self._blobs(wire.get("tenant")))

    async def _submit_body(self, wire: Mapping[str, Any], what: str) -> bytes:
        """Encodes a task or graph as JSON, after moving task data that is too large into blobs."""
        body = encode(wire, what)
        if len(body) <= BODY_BYTES_MAX:
            return body
        blobs = self._blobs(wire.get("tenant"))
        if "decompose" in wire:
            wire = await offload_arguments(blobs, wire)
        return encode(await offloading.offload_tasks(blobs, wire), what)

    def _outlasting_submit(self, timeout_s: float | None) -> Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]]:
        """Returns a wrapper that retries a submit through an outage, for `wait=True`.

        The submit still fails if no node has ever responded, or if the cluster rejects it because of a limit.
        """
        return Patience(self.link, timeout_s, needs_contact=True, waits_for_limits=False).outlast


def page(answer: Answer) -> Page[Any]:
    """Converts the response of a list endpoint into a `Page`."""
    body = answer.body
    return Page(
        items=body["items"],
        next_cursor=body.get("next_cursor"),
        revision=int(body.get("revision", answer.revision)),
        count=body.get("count"),
    )
