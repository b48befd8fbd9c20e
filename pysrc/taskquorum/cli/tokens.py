"""Commands on tokens: create, list and revoke. And the options that say who calls."""

from __future__ import annotations

import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_rows
from taskquorum.client.sync_client import Client
from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum.common.release import release

tokens = typer.Typer(help="Tokens: who may do what (docs/access.md).", no_args_is_help=True)
_COLUMNS = ("id", "scopes", "tenant", "expires_at", "requests_per_s", "note")


def _print_release(wanted: bool) -> None:
    if wanted:
        typer.echo(f"taskquorum {release()}")
        raise typer.Exit


def credentials(
    token: Annotated[
        str | None, typer.Option(help="Shown to the servers; better in TASKQUORUM_TOKEN.", show_default=False)
    ] = None,
    ca: Annotated[Path | None, typer.Option(help="PEM file of who issued the servers' certificates; TASKQUORUM_CA.")] = None,
    version: Annotated[
        bool, typer.Option("--version", help="Print the release and exit.", is_eager=True, callback=_print_release)
    ] = False,
) -> None:
    """A task coordinator for fleets of AI agents that keeps its promise when machines die."""
    # Where every client that a command makes looks for them.
    if token is not None:
        os.environ["TASKQUORUM_TOKEN"] = token
    if ca is not None:
        os.environ["TASKQUORUM_CA"] = str(ca)


@tokens.command()
def create(
    scope: Annotated[list[str], typer.Option(help="submit, work, read, operate or admin; may stand several times.")],
    tenant: Annotated[str, typer.Option(help="The only tenant that it can see.")] = DEFAULT_TENANT,
    all_tenants: Annotated[bool, typer.Option("--all-tenants", help="It can see every tenant.")] = False,
    days: Annotated[float | None, typer.Option(min=0.0001, help="How long it counts; without end by default.")] = None,
    requests_per_s: Annotated[int | None, typer.Option(min=1, help="At each node.")] = None,
    note: Annotated[str, typer.Option(help="What it is for.")] = "",
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Create a token. It is printed once and cannot be shown again."""
    expires_at = None if days is None else datetime.now(UTC) + timedelta(days=days)
    of = "*" if all_tenants else tenant
    with Client(server) as client:
        made = client.create_token(scope, tenant=of, expires_at=expires_at, requests_per_s=requests_per_s, note=note)
    if json:
        print_json(made)
    else:
        print(made["token"])


@tokens.command("list")
def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the tokens and what they allow."""
    with Client(server) as client:
        items = list(client.tokens())
    if json:
        print_json({"items": items})
    else:
        print_rows(_COLUMNS, [[item.get(column) for column in _COLUMNS] for item in items])


@tokens.command()
def revoke(
    token_id: Annotated[str, typer.Argument(metavar="ID", help="The part between tq_ and the next _.")],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Revoke a token: it stops within a second, whatever waits by it included."""
    with Client(server) as client:
        client.revoke_token(token_id)
    if json:
        print_json({"id": token_id, "revoked": True})
