"""The methods of `AsyncClient` for blobs."""

from __future__ import annotations

import os
from typing import Any

from taskquorum import responses
from taskquorum.client.base import ClientBase, page
from taskquorum.client.task import Page
from taskquorum.common import offloading
from taskquorum.common.blob import Blob
from taskquorum.common.offloading import Source


class BlobCalls(ClientBase):
    """Methods for uploading and downloading files and large values."""

    async def upload_blob(self, source: Source) -> Blob:
        """Uploads bytes or a file of up to 16 GiB, and returns a reference to the blob.

        The blob is deleted after a day unless a stored value refers to it (docs/guides/files.md).

        Args:
            source: The bytes, or the path of a file.
        """
        return await self._blobs().upload(source)

    async def read_blob(self, blob: Blob) -> bytes:
        """Returns the content of a blob. Raises NotFoundError if it does not exist."""
        return await self._blobs().read(blob)

    async def download_blob(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        """Downloads a blob to a file, which appears only when it is complete. Raises NotFoundError if the blob does not exist."""
        await self._blobs().download(blob, path)

    async def delete_blob(self, blob: Blob) -> None:
        """Deletes a blob now instead of waiting for it to expire.

        Raises ConflictError while a stored value refers to it, and NotFoundError if it does not exist.
        """
        tenant = blob.tenant or self.tenant
        await self.link.call("DELETE", f"/blobs/{blob.sha256}", params=None if tenant is None else {"tenant": tenant})

    async def load(self, value: Any) -> Any:
        """Returns the original form of a value that came from a list or a watch.

        Lists and watches return a `Blob` in place of a value that is larger than 1 MiB. This method downloads such values.
        """
        return await offloading.load(self._blobs(), value)

    async def blobs(self, *, limit: int = 100, cursor: str | None = None) -> Page[responses.BlobShown]:
        """Returns one page of the tenant's blobs, each with its `status`, `references` and `copies`."""
        given = {"tenant": self.tenant, "limit": str(limit), "cursor": cursor}
        return page(await self.link.call("GET", "/blobs", params={name: one for name, one in given.items() if one is not None}))
