"""The `taskquorum token` commands, which create, list and revoke API tokens."""

from __future__ import annotations

import secrets
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, print_json, print_line, print_rows
from taskquorum.client.sync_client import Client
from taskquorum.common.private_files import open_private
from taskquorum.common.protocol import DEFAULT_TENANT

tokens = typer.Typer(help="Create, list and revoke API tokens.", no_args_is_help=True)
_COLUMNS = ("id", "scopes", "tenant", "expires_at", "requests_per_s", "note", "task_types", "fleet", "person")


@tokens.command()
def create(
    scope: Annotated[
        list[str], typer.Option(help="A permission: submit, work, read, operate, metrics, log or admin. Can be repeated.")
    ],
    tenant: Annotated[str, typer.Option(help="The tenant that the token can access.")] = DEFAULT_TENANT,
    all_tenants: Annotated[bool, typer.Option("--all-tenants", help="Allow the token to access every tenant.")] = False,
    days: Annotated[
        float | None, typer.Option(min=0.0001, help="Days until the token expires. Default: it never expires.")
    ] = None,
    requests_per_s: Annotated[int | None, typer.Option(min=1, help="The token's rate limit on each node.")] = None,
    note: Annotated[str, typer.Option(help="A description of the token's purpose.")] = "",
    task_type: Annotated[
        list[str] | None, typer.Option(help="Limit the `work` scope to this task type. Can be repeated.")
    ] = None,
    fleet: Annotated[
        str | None, typer.Option(help="Tokens with the same fleet can act for each other's agents. Default: the token's ID.")
    ] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Create a token. It is printed once and cannot be shown again."""
    expires_at = None if days is None else datetime.now(UTC) + timedelta(days=days)
    of = "*" if all_tenants else tenant
    with Client(server) as client:
        made = client.create_token(
            scope,
            tenant=of,
            expires_at=expires_at,
            requests_per_s=requests_per_s,
            note=note,
            task_types=task_type or (),
            fleet=fleet,
        )
    if json:
        print_json(made)
    else:
        print_line(made["token"])


@tokens.command("list")
def listing(server: ServerOption = SERVER, json: JsonOption = False) -> None:
    """List the tokens and their permissions."""
    with Client(server) as client:
        items = list(client.tokens())
    if json:
        print_json({"items": items})
    else:
        print_rows(_COLUMNS, [[item.get(column) for column in _COLUMNS] for item in items])


@tokens.command()
def revoke(
    token_id: Annotated[
        str, typer.Argument(metavar="ID", help="The token's id, which is the part between tq_ and the next underscore.")
    ],
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Revoke a token. It stops working within a second, even for requests that are already waiting."""
    with Client(server) as client:
        client.revoke_token(token_id)
    if json:
        print_json({"id": token_id, "revoked": True})


@tokens.command()
def recover(
    file: Annotated[Path, typer.Argument(help="The node's --admin-token-file. It is created or replaced.")],
    json: JsonOption = False,
) -> None:
    """Replace a node's administrator's token, if every token is lost. This needs no token and no running node.

    A node that runs with this file accepts the new token within 10 seconds, and no longer the old ones in it. Start any other
    node with `--admin-token-file FILE`.
    """
    token = secrets.token_hex(32)
    with open_private(file) as opened:
        opened.write(f"{token}\n".encode())
    if json:
        print_json({"token": token})
    else:
        print_line(token)
