"""The PostgreSQL mirror as a process of its own."""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
from collections.abc import Coroutine
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(mirror)


def mirror(
    dsn: Annotated[
        str, typer.Option(envvar="TASKQUORUM_DSN", help="postgresql://USER:PASSWORD@HOST/DATABASE", show_default=False)
    ],
    tenant: Annotated[
        list[str] | None, typer.Option(help="A tenant without limits of its own; may be given several times.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Keep tasks, nodes and the log current in a PostgreSQL database until SIGTERM (docs/mirror.md)."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s", stream=sys.stderr)
    import uvloop

    try:
        from taskquorum_server.mirror.loop import keep_current
        from taskquorum_server.mirror.writer import Place
    except ModuleNotFoundError as error:
        raise ValueError(f"the mirror needs {error.name}: pip install 'taskquorum[postgres]'") from error
    place = Place()
    uvloop.run(_until_stopped(keep_current(dsn, server, place, tenant or [])))
    if json:
        print_json({"log_index": place.log_index, "revision": place.revision})


async def _until_stopped(work: Coroutine[Any, Any, None]) -> None:
    task = asyncio.ensure_future(work)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    await asyncio.wait({task})
    if not task.cancelled():
        task.result()
