"""The `taskquorum mcp` command, for MCP clients that start their servers as programs."""

from __future__ import annotations

import asyncio
from typing import Annotated

import typer

from taskquorum.cli.output import SERVER, ServerOption
from taskquorum.common.mcp_wire import WAIT_MS_MAX


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(mcp)


def mcp(
    tenant: Annotated[str | None, typer.Option(help="The tenant whose tasks the tools use. Default: the token's tenant.")] = None,
    wait: Annotated[
        float,
        typer.Option(
            min=0, max=WAIT_MS_MAX // 1000, metavar="SECONDS", help="How long a tool waits for a result before it returns an id."
        ),
    ] = 35,
    server: ServerOption = SERVER,
) -> None:
    """Connect an MCP client to the cluster over standard input and output.

    The MCP client starts this command. If a server fails, the call is retried on another one without starting its task twice.
    """
    from taskquorum.cli.mcp_bridge import serve

    asyncio.run(serve(server, tenant, wait))
