"""The `taskquorum conflicts` commands, which list, show, resolve and watch conflicts between tasks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json, print_line, print_rows, text
from taskquorum.client.sync_client import Client

app = typer.Typer(help="Inspect and resolve conflicts between tasks.", no_args_is_help=True)
ConflictArgument = Annotated[str, typer.Argument(metavar="CONFLICT", help="The conflict's id, as `list` shows it.")]
_COLUMNS = ("id", "kind", "subject", "open", "winner", "why")


@app.command("list")
def listing(
    kind: Annotated[str | None, typer.Option(help="Only conflicts of this kind: resource, dependency, timing or state.")] = None,
    task: Annotated[str | None, typer.Option(help="Only conflicts that involve this task.")] = None,
    open: Annotated[
        bool | None,
        typer.Option("--open/--settled", help="Only conflicts in which a task is still waiting, or only resolved ones."),
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Maximum number of conflicts to list.")] = 100,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List conflicts, newest first."""
    with Client(server) as client:
        page = client.conflicts(kind=kind, task=task, open=open, limit=limit)
    if json:
        print_json({"items": page.items, "next_cursor": page.next_cursor, "revision": page.revision})
    else:
        print_rows(_COLUMNS, [[item.get(column) for column in _COLUMNS] for item in page.items])


@app.command()
def show(conflict: ConflictArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show a conflict, with its winner and the reason."""
    with Client(server) as client:
        _print(client.conflict(conflict), json)


@app.command()
def resolve(
    conflict: ConflictArgument,
    winner: Annotated[str, typer.Option(help="The id of the task that continues.")],
    loser: Annotated[str, typer.Option(help="What happens to the other tasks: wait, rollback or cancel.")] = "wait",
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Resolve an open conflict in favor of one task."""
    with Client(server) as client:
        _print(client.resolve_conflict(conflict, winner, loser=loser), json)


@app.command()
def watch(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Print each conflict when it is detected or resolved, until Ctrl-C."""
    with Client(server) as client:
        for event in client.watch(kinds=("conflict",)):
            found = client.conflict(event.id)
            if json:
                print_json({"type": event.type, "conflict": found})
            else:
                print_line(event.type, *(text(found.get(column)) for column in _COLUMNS))


def _print(conflict: Mapping[str, Any], json: bool) -> None:
    if json:
        print_json(conflict)
    else:
        print_fields(conflict)
