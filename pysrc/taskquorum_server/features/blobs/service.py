"""Wires together the components that store, upload and replicate a node's blobs."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from taskquorum.errors import UnavailableError
from taskquorum_server._native import Blobs
from taskquorum_server.features.blobs.home import Home
from taskquorum_server.features.blobs.replication import Replicator
from taskquorum_server.features.blobs.schema import BlobTotals
from taskquorum_server.features.blobs.store import BlobStore
from taskquorum_server.features.blobs.uploads import Uploads
from taskquorum_server.node.node import Node


class BlobService:
    """The blob components of one node. Create it on the event loop once the node is running. Observers store no blob files."""

    def __init__(self, node: Node, native: Blobs, data_dir: Path, bucket_url: str) -> None:
        self.store = BlobStore(node, native, data_dir, bucket_url)
        self.uploads = Uploads(self.store)
        self.home = Home(data_dir)
        if bucket_url and not self.store.is_observer:
            self.home.check()
        self.replicator = Replicator(self.store, self.home)
        self.downloads: Counter[str] = Counter()
        """Number of running downloads per tenant."""
        if not self.store.is_observer:
            node.on_blob = self._on_blob
            node.on_blobs = self.replicator.scan
            self.store.on_doubt = self.replicator.doubt
            self.replicator.scan()
            self.replicator.watch_bucket()

    def _on_blob(self, tenant: str, sha256: str, revision: int) -> None:
        self.uploads.on_blob(tenant, sha256, revision)
        self.replicator.on_blob(tenant, sha256, revision)

    def on_elected(self) -> None:
        """Scans the bucket, because the previous leader may have left objects of deleted blobs in it."""
        if self.store.bucket is not None:
            self.replicator.scan()

    def totals(self) -> BlobTotals:
        return BlobTotals(*self.store.native.usage(), len(self.replicator.missing))

    def stop(self) -> None:
        self.replicator.close()
        self.store.close()


class NodeBlobs:
    """Gives access to the blob service, which can be created only after the native node has started."""

    def __init__(self) -> None:
        self.started: BlobService | None = None

    @property
    def service(self) -> BlobService:
        """The blob service. Raises UnavailableError until the native node has started."""
        if self.started is None:
            raise UnavailableError("this node is still starting. Retry in a second.", code="starting", retry_after_s=1)
        return self.started

    def totals(self) -> BlobTotals:
        return BlobTotals(0, 0, 0) if self.started is None else self.started.totals()

    def on_elected(self) -> None:
        if self.started is not None:
            self.started.on_elected()
