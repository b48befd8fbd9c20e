"""Commands that record which blobs exist and where they are stored."""

from __future__ import annotations

from taskquorum_server.node.commands.command import Command, Part


class BlobId(Part):
    tenant: str
    sha256: str
    create_revision: int


class BeginBlob(Command):
    NAME = "begin_blob"
    tenant: str
    sha256: str
    bytes: int


class ReportBlob(Command):
    NAME = "report_blob"
    id: BlobId
    raft_id: int
    copy: str = "on_node"


class DeleteBlob(Command):
    NAME = "delete_blob"
    tenant: str
    sha256: str
