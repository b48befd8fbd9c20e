"""The top-level command, and the connection options that are accepted both before and after a command's name."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from taskquorum.cli.help import GUESSES, arrange, walk
from taskquorum.cli.option_table import CA_HELP, SERVER_HELP, TOKEN_HELP
from taskquorum.cli.output import print_line
from taskquorum.common.release import release
from taskquorum.common.urls import SERVER_VARIABLE


class RootCommand(TyperGroup):
    """The `taskquorum` command, which has all other commands below it."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        holder = typer.Typer(add_completion=False)
        holder.command()(_credentials)
        credentials = typer.main.get_command(holder).params
        for path, command in walk(self):
            if path and any(parameter.name == "server" for parameter in command.params):
                command.params.extend(credentials)
        arrange(self)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args and args[0] in GUESSES:
            ctx.fail(f"No such command {args[0]!r}. Did you mean `{GUESSES[args[0]]}`?")
        return super().resolve_command(ctx, args)


def _print_release(wanted: bool) -> None:
    if wanted:
        print_line(f"taskquorum {release()}")
        raise typer.Exit


def _use_token(token: str | None) -> None:
    if token is not None:
        os.environ["TASKQUORUM_TOKEN"] = token


def _use_ca(ca: Path | None) -> None:
    if ca is not None:
        os.environ["TASKQUORUM_CA"] = str(ca)


def _credentials(
    api_token: Annotated[
        str | None, typer.Option("--token", help=TOKEN_HELP, show_default=False, callback=_use_token, expose_value=False)
    ] = None,
    ca: Annotated[Path | None, typer.Option(help=CA_HELP, callback=_use_ca, expose_value=False)] = None,
) -> None:
    """Declares the options that are added to every command that connects to a cluster."""


def options(
    server: Annotated[str | None, typer.Option(metavar="URL", help=SERVER_HELP, show_default=False)] = None,
    token: Annotated[str | None, typer.Option(help=TOKEN_HELP, show_default=False)] = None,
    ca: Annotated[Path | None, typer.Option(help=CA_HELP)] = None,
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_print_release)
    ] = False,
) -> None:
    """Stores the options before the command's name in the environment, where the command's client reads them."""
    if server is not None:
        os.environ[SERVER_VARIABLE] = server
    _use_token(token)
    _use_ca(ca)
