"""The `taskquorum session` commands."""

from __future__ import annotations

from typing import Annotated, Literal

import typer

from taskquorum.cli.files import read_json, read_value
from taskquorum.cli.output import (
    SERVER,
    JsonOption,
    ServerOption,
    TenantOption,
    print_fields,
    print_json,
    print_rows,
    stored_text,
)
from taskquorum.client.sync_client import Client

app = typer.Typer(help="List, read, change and delete sessions. A session stores one conversation.", no_args_is_help=True)

SessionArgument = Annotated[str, typer.Argument(metavar="NAME", help="The session's name.")]


@app.command("list")
def listing(
    prefix: Annotated[str, typer.Option(help="List only the names that start with this.")] = "",
    order: Annotated[Literal["name", "used"], typer.Option(help="With used, the most recently used comes first.")] = "name",
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """List sessions."""
    with Client(server, tenant=tenant) as client:
        sessions = list(client.sessions(prefix=prefix, order=order))
    if json:
        print_json({"items": sessions})
    else:
        columns = ["id", "turns", "unfinished_turns", "item_count", "bytes", "used_at"]
        if any(session.get("title") for session in sessions):
            columns.append("title")
        print_rows(columns, [[session.get(column) for column in columns] for session in sessions])


@app.command()
def get(name: SessionArgument, tenant: TenantOption = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Show a session's state, its counts and its current turn."""
    with Client(server, tenant=tenant) as client:
        session = client.session(name)
    if json:
        print_json(session)
    else:
        print_fields({**session, "state": stored_text(session["state"])})


@app.command()
def items(
    name: SessionArgument,
    last: Annotated[int | None, typer.Option(min=0, help="Show only this many of the newest items.")] = None,
    after: Annotated[int, typer.Option(min=0, help="Show only the items that follow this number.")] = 0,
    before: Annotated[int | None, typer.Option(min=0, help="Show only the items that precede this number.")] = None,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show a session's items, oldest first."""
    with Client(server, tenant=tenant) as client:
        found = client.session_items(name, last=last, after=after, before=before)
    if json:
        held = {"held": found.held} if found.held else {}
        print_json({"items": list(found), "last_number": found.last_number, "dropped": found.dropped, **held})
    else:
        stored = enumerate(map(stored_text, found), found.first_number)
        print_rows(("number", "item"), [*stored, *(("held", stored_text(item)) for item in found.held)])


@app.command()
def wait(
    name: SessionArgument,
    after: Annotated[int, typer.Option(min=0, help="The revision that you have seen, or 0 for a new session.")],
    seconds: Annotated[float, typer.Option(min=0, help="The longest wait.")] = 20,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Wait until a session changes, and show it."""
    with Client(server, tenant=tenant) as client:
        client.wait_for_session(name, after, wait_s=seconds)
    get(name, tenant, server, json)


@app.command()
def update(
    name: SessionArgument,
    append: Annotated[str | None, typer.Option(metavar="FILE", help="A file with a JSON array of items, or - for input.")] = None,
    state: Annotated[str | None, typer.Option(metavar="JSON", help="The new state.")] = None,
    drop_last: Annotated[int, typer.Option(min=0, help="First remove this many of the newest items.")] = 0,
    keep_last: Annotated[int | None, typer.Option(min=0, help="Then keep only this many of the newest items.")] = None,
    title: Annotated[str | None, typer.Option(help="The new title.")] = None,
    create: Annotated[bool, typer.Option(help="Create the session if it does not exist.")] = True,
    idempotency_key: Annotated[str | None, typer.Option(help="Repeating the update with this key changes nothing.")] = None,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Change a session's items, state or title. Items that arrive during a turn follow that turn's own."""
    new_items = [] if append is None else read_json(append)
    if not isinstance(new_items, list):
        raise typer.BadParameter("the file must contain a JSON array of items", param_hint="--append")
    with Client(server, tenant=tenant) as client:
        written = client.update_session(
            name,
            append=new_items,
            state=... if state is None else read_value(state),
            drop_last=drop_last,
            keep_last=keep_last,
            title=title,
            create=create,
            idempotency_key=idempotency_key,
        )
    if json:
        print_json(written)
    else:
        print_fields(written)


@app.command()
def delete(
    name: SessionArgument,
    force: Annotated[bool, typer.Option("--force", help="Kill unfinished turns, and delete the turns' forks too.")] = False,
    tenant: TenantOption = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Delete a session with its state, its items and its turns. This cannot be undone."""
    with Client(server, tenant=tenant) as client:
        client.delete_session(name, force=force)
    if json:
        print_json({"name": name, "deleted": True})
