"""Request and response schemas for blobs."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from taskquorum_server._native import BLOB_BYTES_MAX

Sha256 = Annotated[str, Meta(pattern="^[0-9a-f]{64}$", min_length=64, max_length=64)]


class BlobBegin(Struct, forbid_unknown_fields=True):
    """The hash and size of the blob to upload."""

    sha256: Sha256
    bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)]


class BlobCopy(Struct):
    node_id: str
    raft_id: str


class BlobShown(Struct):
    tenant: str
    sha256: str
    bytes: int
    status: Literal["uploading", "copying", "stored", "lost"]
    """Values may refer to a blob once it is `stored`. A `lost` blob has no copies left and can be uploaded again."""
    references: int
    """Number of stored values that refer to the blob."""
    create_revision: int
    in_bucket: bool
    copies: list[BlobCopy]
    """The nodes that have the blob's file."""

    @property
    def file_name(self) -> str:
        return file_name(self.sha256, self.create_revision)

    @property
    def has_copy(self) -> bool:
        return self.in_bucket or bool(self.copies)


class BlobUpload(BlobShown):
    received: int
    """The offset of the next part to upload. Equals `bytes` when no more parts are needed."""


class BlobDeleted(Struct):
    sha256: str
    revision: int


class BlobTotals(Struct):
    count: int
    bytes: int
    missing: int
    """Number of stored blobs whose files are missing on this node."""


class BlobVerification(Struct):
    """The result of a node's latest verification of the blobs."""

    running: bool = False
    damaged: int = 0
    """Number of blobs whose files on this node were damaged or missing."""
    lost: int = 0
    """Number of blobs that neither a node nor the bucket has."""
    error: str | None = None
    """The reason why the verification stopped early."""


class DirectoriesConfirmed(Struct):
    moved: list[str]
    """The nodes whose data directories had moved."""
    unreached: list[str]
    """The nodes that did not respond, and whose data directories are therefore not confirmed."""


def file_name(sha256: str, create_revision: int) -> str:
    """Returns a blob's file name. Must match `codec::command::BlobId::file_name`."""
    return f"{sha256}-{create_revision}"
