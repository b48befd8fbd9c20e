"""Routes for uploading, downloading, listing and deleting blobs."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BLOB_PART_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SHARES, all_tenants
from taskquorum_server.features.blobs import confirmation, handlers, schema, verification
from taskquorum_server.http import lists, query
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.route_table import OF_TENANT, PAGE, queries, route

_BYTES: Final = "application/octet-stream"

ROUTES: Final = (
    route(
        "begin_blob", "POST", "/blobs", handlers.begin, "Start an upload, or get its progress (docs/guides/files.md)", "blobs",
        {200: schema.BlobUpload}, query=OF_TENANT, body=schema.BlobBegin, body_required=True, permission=SHARES,
    ),
    route(
        "put_blob_part", "PUT", "/blobs/{sha256}/parts/{offset}", handlers.put_part, "Upload a part of a blob, up to 4 MiB",
        "blobs",
        {200: schema.BlobUpload}, query=OF_TENANT, body=bytes, body_required=True, body_bytes_max=BLOB_PART_BYTES_MAX,
        permission=SHARES,
    ),
    route(
        "finish_blob", "POST", "/blobs/{sha256}/finish", handlers.finish, "Finish an upload; retry until the status is `stored`",
        "blobs", {200: schema.BlobUpload}, query=OF_TENANT, permission=SHARES,
    ),
    route(
        "get_blob", "GET", "/blobs/{sha256}", handlers.download, "Download a blob", "blobs", {200: _BYTES, 206: _BYTES},
        query=queries(query.TENANT, query.CONSISTENCY), headers={"Range": "A single byte range, such as `bytes=1048576-`."},
        permission=LOOKS,
    ),
    route(
        "delete_blob", "DELETE", "/blobs/{sha256}", handlers.delete, "Delete a blob that no stored value refers to", "blobs",
        {200: schema.BlobDeleted}, query=OF_TENANT, permission=OPERATES,
    ),
    route(
        "list_blobs", "GET", "/blobs", handlers.listing, "List blobs, ordered by SHA-256", "blobs",
        {200: lists.list_type(schema.BlobShown)}, query=queries(query.TENANT, *PAGE), permission=READS,
    ),
    route(
        "get_blob_verification", "GET", "/cluster/blob-verification", verification.latest,
        "Get this node's latest verification of the blobs", "cluster", {200: schema.BlobVerification},
        permission=all_tenants("operate"),
    ),
    route(
        "confirm_directories", "POST", "/cluster/confirm-directories", confirmation.confirm_directories,
        "Confirm that moved data directories are not copies (docs/operations/blob-storage.md)", "cluster",
        {200: schema.DirectoriesConfirmed}, body=EmptyBody, permission=all_tenants("admin"),
    ),
)  # fmt: skip
