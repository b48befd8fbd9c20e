"""Commands on the operator's documents: settings, tenant, pause, template, schedule.

Their members are given as `name=value`, a value as JSON or as plain text; `@FILE` takes the value, or the whole document,
from a JSON file, and `-` the whole document from standard input.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

import typer

from taskquorum.cli.files import read_argument, read_json
from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_fields, print_json, print_rows
from taskquorum.client.sync_client import Client

NameArgument = Annotated[str, typer.Argument(metavar="NAME")]
MembersArgument = Annotated[list[str], typer.Argument(metavar="NAME=VALUE…|@FILE|-")]
MatchOption = Annotated[int | None, typer.Option("--if-match", help="Only when it is at this revision.")]

settings = typer.Typer(help="Score weights, retention and limits of the cluster.", no_args_is_help=True)


@settings.command("show")
def show_settings(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show the settings."""
    with Client(server) as client:
        _print(client.document("settings"), json)


@settings.command("set")
def set_settings(
    members: Annotated[list[str], typer.Argument(metavar="GROUP.NAME=VALUE…")],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Change some settings and keep the others: `settings set retention.tasks_max=1000`."""
    with Client(server) as client:
        now = client.document("settings")
        body = copy.deepcopy({name: value for name, value in now.items() if isinstance(value, dict)})
        for path, value in _pairs(members):
            group, _, name = path.partition(".")
            body.setdefault(group, {})[name] = value
        _print(client.put_document("settings", "", body, if_match=now["revision"]), json)


@settings.command("reset")
def reset_settings(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Put every setting back to its default."""
    with Client(server) as client:
        _print(client.put_document("settings", "", {}), json)


def _as_given(body: Any) -> Any:
    return body


def commands(
    kind: str,
    about: str,
    columns: Sequence[str],
    shape: Callable[[Any], Any] = _as_given,
    cells: Mapping[str, Callable[[Any], str]] = {},
) -> typer.Typer:
    """put, get, list and delete for one kind of document; `shape` makes its body of what was given, `cells` the text of some
    columns."""
    app = typer.Typer(help=about, no_args_is_help=True)

    @app.command()
    def put(
        name: NameArgument, members: MembersArgument, if_match: MatchOption = None, server: ServerOption = SERVER,
        json: JsonOption = False,
    ) -> None:  # fmt: skip
        """Write it whole."""
        with Client(server) as client:
            _print(client.put_document(kind, name, shape(_body(members)), if_match=if_match), json)

    @app.command()
    def get(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
        """Show one."""
        with Client(server) as client:
            _print(client.document(kind, name), json)

    def cell(column: str, value: Any) -> Any:
        return cells[column](value) if column in cells and value is not None else value

    @app.command("list")
    def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
        """List all by name."""
        items: list[Mapping[str, Any]] = []
        with Client(server) as client:
            page = client.documents(kind)
            items.extend(page.items)
            while page.next_cursor:
                page = client.documents(kind, cursor=page.next_cursor)
                items.extend(page.items)
        if json:
            print_json({"items": items})
        else:
            print_rows(columns, [[cell(column, item.get(column)) for column in columns] for item in items])

    @app.command()
    def delete(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
        """Delete one."""
        with Client(server) as client:
            client.delete_document(kind, name)
        if json:
            print_json({"name": name, "deleted": True})

    return app


tenants = commands("tenants", "Weights and limits of tenants.", ("id", "weight", "max_live", "max_bytes", "max_blob_bytes"))
pauses = commands("pauses", "Tasks that are taken and not assigned.", ("id", "all", "task_type", "tenant", "label", "reason"))
templates = commands("templates", "Stored graphs with parameters.", ("name", "version", "task_type"))
schedules = commands(
    "schedules", "Tasks that are submitted by the calendar.", ("id", "cron", "every_ms", "timezone", "next_at", "last_at")
)


def _print(document: Mapping[str, Any], json: bool) -> None:
    if json:
        print_json(document)
    else:
        print_fields(document)


def _body(members: Sequence[str]) -> Any:
    """The document that arguments describe. Raises ValueError or OSError."""
    if len(members) == 1 and "=" not in members[0]:
        return read_json("-") if members[0] == "-" else read_argument(members[0])
    return dict(_pairs(members))


def _pairs(members: Sequence[str]) -> list[tuple[str, Any]]:
    pairs = [member.partition("=") for member in members]
    wrong = next((name for name, equals, _ in pairs if not equals), None)
    if wrong is not None:
        raise ValueError(f"{wrong!r} is not NAME=VALUE")
    # Cron's own names, as @daily, name no file.
    return [(name, text if name == "cron" else read_argument(text)) for name, _, text in pairs]
