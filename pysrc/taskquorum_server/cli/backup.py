"""The `taskquorum backup` and `taskquorum restore` commands."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json, say

FileArgument = Annotated[Path, typer.Argument(metavar="FILE")]
NAMED_MAX = 20
"""Maximum number of lost blobs that the warning lists."""


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command()(backup)
    app.command()(restore)


def backup(
    file: FileArgument,
    server: ServerOption = SERVER,
    json: JsonOption = False,
    complete: Annotated[
        bool,
        typer.Option(
            "--require-complete/--allow-incomplete", help="Exit with 1 if the backup lacks a lost blob. The file is kept."
        ),
    ] = True,
    rescue: Annotated[
        bool, typer.Option("--rescue", help="Back up a node even if it has no leader. The newest writes may be missing.")
    ] = False,
) -> None:
    """Back up a running cluster to a new file.

    The backup holds the state at a single revision, and is verified before the file gets its final name.
    """
    from taskquorum_server.tools.backup import save_backup

    manifest = asyncio.run(save_backup(server, file, rescue=rescue))
    _print(manifest, {"file": str(file), "file_bytes": None}, json)
    if rescue:
        say(
            f"warning: this backup has the state of {manifest['node_id']} at revision {manifest['revision']}. Newer writes that "
            "the cluster has acknowledged may be missing. If other nodes have survived, rescue each of them, and restore the "
            "backup with the highest revision."
        )
    if rescue and manifest.get("lost_blobs"):
        say("warning: another node may have the lost blobs. An observer stores none, so rescue a voter if one is running.")
    if complete and manifest.get("lost_blobs"):
        say(f"error: {file} was saved, but it is incomplete. To accept a backup without its lost blobs, pass --allow-incomplete.")
        raise typer.Exit(1)


def restore(
    file: FileArgument,
    data_dir: Annotated[Path, typer.Option(help="The new node's data directory. It must be empty or not exist.")],
    node_id: Annotated[str, typer.Option(help="The new node's id. The node will refuse to start with a different one.")] = "",
    cluster: Annotated[
        str, typer.Option(help="The new cluster's nodes, as for `serve`. The node will refuse to start with a different list.")
    ] = "",
    json: JsonOption = False,
) -> None:
    """Restore a backup into a node of a new cluster.

    Run this for each node of the new cluster with the same file, and then start the nodes.
    """
    from taskquorum_server.settings.config import parse_cluster
    from taskquorum_server.tools.backup import restore_backup

    names = list(parse_cluster(cluster))
    _print(restore_backup(file, data_dir, node_id, names), {"data_dir": str(data_dir)}, json)
    say("Stop the earlier cluster and its agents, and start the new nodes. They stay on hold, and only serve reads, until you")
    say("run `taskquorum cluster confirm-restore`.")


def _print(manifest: Mapping[str, Any], more: Mapping[str, Any], json: bool) -> None:
    shown = {**{name: value for name, value in more.items() if value is not None}, **manifest}
    if json:
        print_json(shown)
    else:
        print_fields(shown | {name: len(manifest[name]) for name in ("files", "lost_blobs") if name in manifest})
    if lost := manifest.get("lost_blobs"):
        say(f"warning: the backup is incomplete. Stored values refer to lost blobs ({len(lost)} in all):")
        for blob in lost[:NAMED_MAX]:
            say(f"{blob['sha256']} (tenant {blob['tenant']!r}, {blob['bytes']} bytes)")
        say("Upload the same content again to bring a blob back. With --json, `lost_blobs` lists all of them.")
