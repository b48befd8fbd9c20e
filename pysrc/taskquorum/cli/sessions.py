"""The `taskquorum session` commands."""

from __future__ import annotations

from typing import Annotated

import typer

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

app = typer.Typer(help="List, read and delete sessions. A session stores one conversation.", no_args_is_help=True)

SessionArgument = Annotated[str, typer.Argument(metavar="NAME", help="The session's name.")]


@app.command("list")
def listing(tenant: TenantOption = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List all sessions, sorted by name."""
    with Client(server, tenant=tenant) as client:
        sessions = list(client.sessions())
    if json:
        print_json({"items": sessions})
    else:
        columns = ("id", "turns", "unfinished_turns", "item_count", "bytes", "used_at")
        print_rows(columns, [[session[column] for column in columns] for session in sessions])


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
        print_json({"items": list(found), "last_number": found.last_number, "dropped": found.dropped})
    else:
        print_rows(("number", "item"), list(enumerate(map(stored_text, found), found.first_number)))


@app.command()
def delete(name: SessionArgument, tenant: TenantOption = None, server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """Delete a session with its state, its items and its turns. This cannot be undone."""
    with Client(server, tenant=tenant) as client:
        client.delete_session(name)
    if json:
        print_json({"name": name, "deleted": True})
