"""`taskquorum certs`: certificates for TLS between nodes and with clients."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import JsonOption, print_fields, print_json

certs = typer.Typer(help="Certificates for TLS.", no_args_is_help=True)


@certs.command()
def init(
    directory: Annotated[Path, typer.Argument(metavar="DIR")],
    node: Annotated[list[str], typer.Option(help="NODE[,…]: the nodes' ids.")],
    host: Annotated[
        list[str] | None, typer.Option(help="A name or address by which clients reach them; may stand several times.")
    ] = None,
    json: JsonOption = False,
) -> None:
    """Make an authority, if there is none in DIR, and a certificate for each node."""
    from taskquorum_server.tools.certificates import init as make

    names = [name.strip() for item in node for name in item.split(",") if name.strip()]
    written = [str(path) for path in make(directory, names, host or [])]
    if json:
        print_json({"files": written})
    else:
        print_fields({Path(path).name: path for path in written})
