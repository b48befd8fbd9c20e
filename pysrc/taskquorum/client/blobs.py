"""The calls of `AsyncClient` on blobs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from taskquorum.client.blob_transfer import BlobTransfer
from taskquorum.client.operations import page
from taskquorum.client.task import Page
from taskquorum.client.transport import Answer, Link
from taskquorum.common import offloading
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import encode
from taskquorum.common.offloading import Source
from taskquorum.common.protocol import BODY_BYTES_MAX


class BlobCalls:
    """Errors as `AsyncClient` raises them."""

    link: Link
    tenant: str | None

    async def upload_blob(self, source: Source) -> Blob:
        """Stores bytes, or the file at a path, of up to 16 GiB (docs/blobs.md). A value must refer to the blob within a day."""
        return await self._blobs().upload(source)

    async def read_blob(self, blob: Blob) -> bytes:
        """The blob's bytes. Raises NotFoundError."""
        return await self._blobs().read(blob)

    async def download_blob(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        """Writes the blob to a file, which appears when it is whole. Raises NotFoundError."""
        await self._blobs().download(blob, path)

    async def load(self, value: Any) -> Any:
        """A value from a list or a watch, which show a `Blob` in place of more than 1 MiB, as it was written."""
        return await offloading.load(self._blobs(), value)

    async def blobs(self, *, limit: int = 100, cursor: str | None = None) -> Page:
        """One page of the tenant's blobs, each with its `status`, `references` and `copies`."""
        given = {"tenant": self.tenant, "limit": str(limit), "cursor": cursor}
        return page(await self.link.call("GET", "/blobs", params={name: one for name, one in given.items() if one is not None}))

    def _blobs(self, tenant: str | None = None) -> BlobTransfer:
        return BlobTransfer(self.link, tenant or self.tenant, follows_references=True)

    async def _loaded(self, answer: Answer, value: Any) -> Any:
        """A part of the answer's body, with what was offloaded."""
        return await self.load(value) if answer.has_blobs else value

    async def _submit_body(self, wire: Mapping[str, Any], what: str) -> bytes:
        """A task or a graph as JSON, after data that is too large was offloaded."""
        body = encode(wire, what)
        if len(body) <= BODY_BYTES_MAX:
            return body
        return encode(await offloading.offload_tasks(self._blobs(wire.get("tenant")), wire), what)
