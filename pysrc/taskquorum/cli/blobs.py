"""The `taskquorum blob` commands, which upload, download, list and delete files."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_line, print_rows
from taskquorum.client.sync_client import Client
from taskquorum.common.blob import Blob

app = typer.Typer(help="Upload and download files and large values.", no_args_is_help=True)
TenantOption = Annotated[
    str | None, typer.Option("--tenant", help="The tenant that owns the blobs. Default: the token's tenant.")
]


@app.command()
def upload(
    file: Path,
    key: Annotated[
        str | None,
        typer.Option(help="Store a reference to the blob under this key. An unreferenced blob is deleted after a day."),
    ] = None,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
) -> None:
    """Upload a file and print its SHA-256."""
    with Client(server, tenant=tenant) as client:
        blob = client.upload_blob(file)
        if key is not None:
            client.kv_put(key, blob)
    print_line(blob.sha256)


@app.command()
def download(sha256: str, file: Path, tenant: TenantOption = None, server: ServerOption = SERVER) -> None:
    """Download a blob to a file."""
    with Client(server, tenant=tenant) as client:
        client.download_blob(Blob(sha256), file)


@app.command()
def delete(
    hashes: Annotated[list[str], typer.Argument(metavar="SHA256…", help="The hashes of the blobs, as `blob list` shows them.")],
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
) -> None:
    """Delete unreferenced blobs now, instead of waiting for them to expire."""
    blobs = [Blob(sha256) for sha256 in hashes]
    with Client(server, tenant=tenant) as client:
        for blob in blobs:
            client.delete_blob(blob)
            print_line(blob.sha256)


@app.command("list")
def listing(tenant: TenantOption = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List blobs, with the number of references to each and the location of its copies."""
    with Client(server, tenant=tenant) as client:
        page = client.blobs(limit=1000)
        items = list(page.items)
        while page.next_cursor is not None:
            page = client.blobs(limit=1000, cursor=page.next_cursor)
            items += page.items
    if json:
        print_json({"items": items})
        return
    places = ["bucket" if blob["in_bucket"] else ",".join(copy["node_id"] for copy in blob["copies"]) for blob in items]
    rows = [
        [blob["sha256"], blob["bytes"], blob["status"], blob["references"], at] for blob, at in zip(items, places, strict=True)
    ]
    print_rows(("sha256", "bytes", "status", "references", "copies"), rows)
