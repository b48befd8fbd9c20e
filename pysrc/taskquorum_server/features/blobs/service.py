"""The parts that keep a node's blobs, put together."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from taskquorum_server._native import Blobs
from taskquorum_server.features.blobs.replication import Replicator
from taskquorum_server.features.blobs.schema import BlobTotals
from taskquorum_server.features.blobs.store import BlobStore
from taskquorum_server.features.blobs.uploads import Uploads
from taskquorum_server.node.node import Node


class BlobService:
    """Made on the event loop, once the node runs. An observer keeps no files."""

    def __init__(self, node: Node, native: Blobs, data_dir: Path, bucket_url: str) -> None:
        self.store = BlobStore(node, native, data_dir, bucket_url)
        self.uploads = Uploads(self.store)
        self.replicator = Replicator(self.store)
        self.downloads: Counter[str] = Counter()
        """Those under way, by tenant."""
        if not self.store.is_observer:
            node.on_blob, node.on_blobs = self._on_blob, self.replicator.scan
            self.store.on_doubt = self.replicator.doubt
            self.replicator.scan()

    def _on_blob(self, tenant: str, sha256: str, revision: int) -> None:
        self.uploads.on_blob(tenant, sha256, revision)
        self.replicator.on_blob(tenant, sha256, revision)

    def on_elected(self) -> None:
        """The leader before may have left objects of deleted blobs in the bucket."""
        if self.store.bucket is not None:
            self.replicator.scan()

    def totals(self) -> BlobTotals:
        return BlobTotals(*self.store.native.usage(), len(self.replicator.missing))

    def stop(self) -> None:
        self.replicator.close()
        self.store.close()
