"""Calls on blobs."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BLOB_PART_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, READS, SHARES
from taskquorum_server.features.blobs import handlers, schema
from taskquorum_server.http import lists, query
from taskquorum_server.http.route_table import OF_TENANT, PAGE, queries, route

_BYTES: Final = "application/octet-stream"

ROUTES: Final = (
    route(
        "begin_blob", "POST", "/blobs", handlers.begin, "Begin an upload, or see how far it is (docs/blobs.md)", "blobs",
        {200: schema.BlobUpload}, query=OF_TENANT, body=schema.BlobBegin, body_required=True, permission=SHARES,
    ),
    route(
        "put_blob_part", "PUT", "/blobs/{sha256}/parts/{offset}", handlers.put_part, "Send up to 4 MiB of a blob", "blobs",
        {200: schema.BlobUpload}, query=OF_TENANT, body=bytes, body_required=True, body_bytes_max=BLOB_PART_BYTES_MAX,
        permission=SHARES,
    ),
    route(
        "finish_blob", "POST", "/blobs/{sha256}/finish", handlers.finish, "Store a blob; repeat while it is not `stored`",
        "blobs", {200: schema.BlobUpload}, query=OF_TENANT, permission=SHARES,
    ),
    route(
        "get_blob", "GET", "/blobs/{sha256}", handlers.download, "Read a blob's bytes", "blobs", {200: _BYTES, 206: _BYTES},
        query=queries(query.TENANT, query.CONSISTENCY), headers={"Range": "One range: `bytes=1048576-`."}, permission=LOOKS,
    ),
    route(
        "list_blobs", "GET", "/blobs", handlers.listing, "List blobs by SHA-256", "blobs",
        {200: lists.list_type(schema.BlobShown)}, query=queries(query.TENANT, *PAGE), permission=READS,
    ),
)  # fmt: skip
