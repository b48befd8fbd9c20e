"""The `taskquorum mirror` command, which runs the PostgreSQL mirror as a separate process."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Coroutine
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json
from taskquorum.common import logs


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(mirror)


def mirror(
    dsn: Annotated[
        str,
        typer.Option(
            envvar="TASKQUORUM_DSN", help="The database, as postgresql://USER:PASSWORD@HOST/DATABASE.", show_default=False
        ),
    ],
    tenant: Annotated[
        list[str] | None,
        typer.Option(help="Also copy the existing tasks of this tenant, if the cluster does not list it. Can be repeated."),
    ] = None,
    standard_tables: Annotated[
        bool,
        typer.Option(
            "--standard-tables",
            help="Create the standard tables distributed_tasks, raft_log and cluster_state, or adopt empty ones.",
        ),
    ] = False,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Copy tasks, nodes and the log to PostgreSQL, and keep them up to date.

    It runs until SIGTERM or Ctrl-C. See docs/operations/mirror.md.
    """
    logs.set_up("info", "text")
    import uvloop

    try:
        from taskquorum_server.mirror.loop import keep_current
        from taskquorum_server.mirror.writer import Place
    except ModuleNotFoundError as error:
        raise ValueError(
            f"the mirror needs the package {error.name}. Install it with: pip install 'taskquorum[postgres]'"
        ) from error
    place = Place()
    uvloop.run(_until_stopped(keep_current(dsn, server, place, tenant or [], standard_tables=standard_tables)))
    if json:
        print_json({"log_index": place.log_index, "revision": place.revision})


async def _until_stopped(work: Coroutine[Any, Any, None]) -> None:
    task = asyncio.ensure_future(work)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    await asyncio.wait({task})
    if not task.cancelled():
        task.result()
