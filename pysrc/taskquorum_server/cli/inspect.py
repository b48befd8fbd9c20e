"""The `taskquorum inspect` command, which reads a stopped node's data directory without changing it."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from taskquorum.cli.output import JsonOption, print_fields, print_json, print_rows
from taskquorum.errors import TaskquorumError

LAST_ENTRIES_MAX = 1_000


class CannotInspect(TaskquorumError):
    """Raised when a data directory cannot be inspected. The message says what to do."""


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command("inspect")(inspect)


def inspect(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="The data directory of a stopped node.")],
    entries: Annotated[int, typer.Option(min=0, max=LAST_ENTRIES_MAX, help="Number of recent log entries to show.")] = 10,
    json: JsonOption = False,
) -> None:
    """Show the contents of a stopped node's data directory.

    The output has the node's identity, its applied index, its row counts and its last log entries.
    """
    found = read(directory, entries)
    if json:
        print_json(found)
        return
    print_fields(found["identity"])
    print_fields({f"log.{name}": value for name, value in found["log"].items() if name != "entries"})
    print_fields({f"state.{name}": value for name, value in found["state"].items() if name != "rows"})
    print_rows(("column family", "rows"), list(found["state"]["rows"].items()))
    columns = ("index", "term", "kind", "bytes", "commands")
    print_rows(columns, [[entry[column] for column in columns] for entry in found["log"]["entries"]])


def read(directory: Path, entries: int) -> dict[str, Any]:
    """Returns the data that `inspect` prints, as JSON values. Raises CannotInspect."""
    # Imported here because `serve` must set the allocator's defaults before the extension is loaded (see `node_process.py`).
    from taskquorum_server._native import NativeError, inspect_directory

    try:
        found: dict[str, Any] = msgspec.json.decode(inspect_directory(str(directory), entries))
    except NativeError as error:
        raise CannotInspect(str(error)) from error
    wall_us = found["state"].pop("wall_us", None)
    if wall_us is not None:
        found["state"]["wall_time"] = datetime.fromtimestamp(wall_us / 1e6, UTC).isoformat()
    return found
