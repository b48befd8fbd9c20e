"""The commands for configuration documents: settings, tenant, pause, template and schedule.

Fields are given as `name=value`, where the value is JSON or a plain string. `@FILE` reads a value or the whole document from a
JSON file, and `-` reads the whole document from standard input.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

import typer

from taskquorum.cli.files import read_argument, read_json
from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    amounts_text,
    on_terminal,
    print_fields,
    print_json,
    print_rows,
    say,
)
from taskquorum.client.sync_client import Client
from taskquorum.common.money import DEFAULT_CURRENCY
from taskquorum.errors import InvalidError

NameArgument = Annotated[str, typer.Argument(metavar="NAME")]
MembersArgument = Annotated[
    list[str],
    typer.Argument(
        metavar="NAME=VALUE…|@FILE|-",
        help="The fields. A value is JSON, a plain string or @FILE. A single @FILE, or - for standard input, gives all fields.",
    ),
]
MatchOption = Annotated[int | None, typer.Option("--if-match", help="Write only if the document is at this revision.")]

settings = typer.Typer(help="Show or change the cluster's limits, retention and scheduling weights.", no_args_is_help=True)


@settings.command("show")
def show_settings(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show the cluster's settings."""
    with Client(server) as client:
        _print(client.document("settings"), json)


@settings.command("set")
def set_settings(
    members: Annotated[list[str], typer.Argument(metavar="GROUP.NAME=VALUE…")],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Change the given settings, and keep all others.

    The currency belongs to no group, so it is set as in currency=EUR.
    """
    with Client(server) as client:
        now = client.document("settings")
        body = _settings_body(now)
        for path, value in _pairs(members):
            if path == "currency":
                body[path] = value
                continue
            group, _, name = path.partition(".")
            if not name:
                groups = ", ".join(sorted(body.keys() - {"currency"}))
                raise ValueError(f"expected GROUP.NAME=VALUE, such as retention.tasks_max=1000, got {path!r}. Groups: {groups}")
            body.setdefault(group, {})[name] = value
        _print(client.put_document("settings", "", body, if_match=now["revision"]), json)


@settings.command("unset")
def unset_settings(
    paths: Annotated[list[str], typer.Argument(metavar="GROUP.NAME…")],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Reset the given settings to their defaults, and keep all others."""
    with Client(server) as client:
        now = client.document("settings")
        body = _settings_body(now)
        retention_resets: dict[str, None] = {}
        for path in paths:
            group, _, name = path.partition(".")
            if path == "currency":
                body[path] = DEFAULT_CURRENCY
            elif isinstance(now.get(group), dict) and name in now[group]:
                body[group].pop(name, None)
                if group == "retention":
                    retention_resets[name] = None
            else:
                raise ValueError(f"expected a setting such as shares.budgets, got {path!r}. Run `taskquorum settings show`.")
        try:
            with_resets = body | {"retention": body["retention"] | retention_resets}
            shown = client.put_document("settings", "", with_resets, if_match=now["revision"])
        except InvalidError as error:
            if (error.field or "").removeprefix("/retention/") not in retention_resets:
                raise
            # A node of release 0.8.0 rejects null, and resets the limits that are omitted.
            shown = client.put_document("settings", "", body, if_match=now["revision"])
        _print(shown, json)


def _settings_body(shown: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the request body that leaves the settings as they are."""
    body: dict[str, Any] = copy.deepcopy({name: value for name, value in shown.items() if isinstance(value, dict)})
    # Leave out limits that are null, because during an upgrade the request can reach a 0.8.0 node, which rejects them.
    body["retention"] = {name: limit for name, limit in body["retention"].items() if limit is not None}
    if shown.get("currency", DEFAULT_CURRENCY) != DEFAULT_CURRENCY:
        body["currency"] = shown["currency"]
    return body


@settings.command("reset")
def reset_settings(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Reset the settings to their defaults, except for the retention and the currency.

    To reset those, name them in `settings unset`.
    """
    with Client(server) as client:
        now = client.document("settings")
        # A node of release 0.8.0 would reset them if they were omitted.
        kept = {name: value for name, value in _settings_body(now).items() if name in ("retention", "currency")}
        _print(client.put_document("settings", "", kept, if_match=now["revision"]), json)


def _as_given(body: Any) -> Any:
    return body


def commands(
    kind: str,
    about: str,
    fields: str,
    columns: Sequence[str],
    shape: Callable[[Any], Any] = _as_given,
    cells: Mapping[str, Callable[[Any], str]] = {},
    terminal_columns: Sequence[str] = (),
    readable: Callable[[Any], Any] = _as_given,
    delete_help: str = "",
    delete_note: str = "",
) -> typer.Typer:
    """Returns the commands put, get, list and delete for one kind of document.

    Args:
        kind: The plural name of the document in the API, such as `schedules`.
        about: The help text of the group.
        fields: The part of the help of `put` that describes the document's fields.
        columns: The fields that `list` prints.
        shape: Converts the arguments of `put` into the request body.
        cells: Functions that format the values of some columns.
        terminal_columns: Extra columns for a terminal. They are not added to piped output, which scripts parse.
        readable: Converts a document into the form that is shown without `--json`.
        delete_help: Replaces the summary in the help of `delete`.
        delete_note: Describes the data that `delete` leaves. It is shown in the help, and after a deletion.
    """
    app = typer.Typer(help=about, no_args_is_help=True)
    noun = kind.removesuffix("s")

    @app.command(help=f"Create or replace a {noun}. Fields that you leave out get their defaults.\n\n{fields}")
    def put(
        name: NameArgument, members: MembersArgument, if_match: MatchOption = None, server: ServerOption = SERVER,
        json: JsonOption = False,
    ) -> None:  # fmt: skip
        with Client(server) as client:
            _print(client.put_document(kind, name, shape(_body(members)), if_match=if_match), json, readable)

    @app.command(help=f"Show a {noun}.")
    def get(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
        with Client(server) as client:
            _print(client.document(kind, name), json, readable)

    def cell(column: str, value: Any) -> Any:
        return cells[column](value) if column in cells and value is not None else value

    @app.command("list", help=f"List all {kind}, sorted by name.")
    def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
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
            shown = [*columns, *terminal_columns] if on_terminal() else columns
            print_rows(shown, [[cell(column, item.get(column)) for column in shown] for item in map(readable, items)])

    delete_summary = delete_help or f"Delete a {noun}."

    @app.command(help=f"{delete_summary}\n\n{delete_note}".strip())
    def delete(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
        with Client(server) as client:
            client.delete_document(kind, name)
        if json:
            print_json({"name": name, "deleted": True})
        elif delete_note:
            say(delete_note)

    return app


tenants = commands(
    "tenants",
    "Manage the weights, limits and shares of tenants.",
    "Fields: weight (its part of the agents relative to other tenants, 1 to 1000, default 1), max_live (unfinished tasks), "
    "max_bytes (their data, steps, checkpoints and queued signals, and keys), max_blob_bytes (blobs), and shares (a JSON object "
    "that overrides the shares in the settings).",
    ("id", "weight", "max_live", "max_bytes", "max_blob_bytes"),
    cells={"shares": amounts_text},
    terminal_columns=("shares",),
    delete_help="Delete a tenant's weight, limits and shares. This is refused while it has unexpired tokens or schedules.",
    delete_note="The tenant's tasks, sessions, budgets, keys and other data are kept, and its JWTs work until they expire. "
    "To remove the data, see docs/operations/access.md#remove-a-tenant.",
)
pauses = commands(
    "pauses",
    "Stop assigning some tasks to agents. Paused tasks are still accepted.",
    "Fields: exactly one of task_type, tenant, label (as label=KEY=VALUE) and all=true selects the tasks. "
    "reason is an optional note. Delete the pause to resume.",
    ("id", "all", "task_type", "tenant", "label", "reason"),
)
templates = commands(
    "templates",
    "Manage templates, which are stored graphs with parameters.",
    "Fields: graph (required; a graph as JSON, with placeholders), parameters (a JSON object with the type, default and "
    "description of each parameter), and task_type (the type of the graph's parent task).",
    ("name", "version", "task_type"),
)
schedules = commands(
    "schedules",
    "Submit tasks on a cron schedule or at a fixed interval.",
    "Fields: task (required; the task as JSON), either cron or every_ms, timezone (default UTC), overlap (skip, queue or "
    "cancel, for when the previous task has not finished; by default the run starts after it), catch_up_ms (how late a "
    "missed run may still start; by default any time), and paused (by default unchanged).",
    ("id", "cron", "every_ms", "timezone", "next_at", "last_at"),
    terminal_columns=("paused",),
)


@tenants.command("reset")
def reset_tenant(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Reset a tenant's weight, limits and shares to the defaults.

    The tenant's tokens and schedules keep working, with the default limits.
    """
    with Client(server) as client:
        # Reading first makes a misspelt name fail, instead of creating a tenant.
        revision = client.document("tenants", name)["revision"]
        _print(client.put_document("tenants", name, {}, if_match=revision), json)


@schedules.command()
def pause(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Stop a schedule from submitting tasks. Its unfinished runs continue."""
    with Client(server) as client:
        _print(client.pause_schedule(name), json)


@schedules.command()
def resume(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Resume a paused schedule at its next due time."""
    with Client(server) as client:
        _print(client.resume_schedule(name), json)


@schedules.command()
def run(
    name: NameArgument,
    due_at: Annotated[
        str | None, typer.Option(metavar="TIME", help="The run's due time, such as 2030-01-31T09:00:00Z. Default: now.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Submit an extra run now.

    It waits for the schedule's unfinished runs, or cancels them if the schedule's `overlap` is `cancel`.
    """
    with Client(server) as client:
        task = client.run_schedule(name, due_at=due_at)
    _print({"id": task.id, "status": task.status}, json)


@schedules.command()
def runs(name: NameArgument, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List a schedule's last 20 tasks, newest first."""
    with Client(server) as client:
        items = client.schedule_runs(name)
    if json:
        print_json({"items": items})
    else:
        columns = ("id", "status", "created_at", "completed_at")
        print_rows(columns, [[item.get(column) for column in columns] for item in items])


def _print(document: Mapping[str, Any], json: bool, readable: Callable[[Any], Any] = _as_given) -> None:
    if json:
        print_json(document)
    else:
        print_fields(readable(document))


def _body(members: Sequence[str]) -> Any:
    """Builds a document from the command's arguments. Raises ValueError or OSError."""
    if len(members) == 1 and "=" not in members[0]:
        body = read_json("-") if members[0] == "-" else read_argument(members[0])
        if not isinstance(body, dict):
            raise ValueError(
                f"expected NAME=VALUE pairs or a JSON object, got {members[0]!r}. "
                "To read a file, write @FILE. Use --help to see the fields"
            )
        return body
    return dict(_pairs(members))


def _pairs(members: Sequence[str]) -> list[tuple[str, Any]]:
    pairs = [member.partition("=") for member in members]
    wrong = next((name for name, equals, _ in pairs if not equals), None)
    if wrong is not None:
        raise ValueError(f"{wrong!r} is not NAME=VALUE. Put quotes around a value that contains spaces, as in cron='30 2 * * *'")
    # A cron expression such as `@daily` starts with @, but is not a file name.
    return [(name, text if name == "cron" else read_argument(text)) for name, _, text in pairs]
