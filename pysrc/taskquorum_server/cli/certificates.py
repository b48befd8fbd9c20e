"""The `taskquorum certs` command, which creates TLS certificates for nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import JsonOption, print_fields, print_json

certs = typer.Typer(help="Create TLS certificates for a cluster.", no_args_is_help=True)


@certs.command()
def init(
    directory: Annotated[Path, typer.Argument(metavar="DIR")],
    node: Annotated[list[str], typer.Option(help="The ids of the nodes, separated by commas.")],
    host: Annotated[
        list[str] | None, typer.Option(help="A host name or IP address by which clients reach the nodes. Can be repeated.")
    ] = None,
    json: JsonOption = False,
) -> None:
    """Create a certificate for each node, and a CA if DIR does not have one yet."""
    from taskquorum_server.tools.certificates import init as make

    names = [name.strip() for item in node for name in item.split(",") if name.strip()]
    written = [str(path) for path in make(directory, names, host or [])]
    if json:
        print_json({"files": written})
    else:
        print_fields({Path(path).name: path for path in written})
