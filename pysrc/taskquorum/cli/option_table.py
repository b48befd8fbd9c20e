"""Declares a command's options once, for both argparse and typer.

`serve`, `agent` and `exec` start with argparse, because typer is slow to import and the client package lacks it. Typer prints
their help, as it does for all other commands.
"""

from __future__ import annotations

import argparse
import inspect
import os
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final, NamedTuple, get_args

SERVER_HELP: Final = "Address of a node, or several separated by commas."
TOKEN_HELP: Final = "API token. Prefer setting TASKQUORUM_TOKEN, because other users can see a process's arguments."
CA_HELP: Final = "CA certificate (PEM) used to verify the servers. Default: TASKQUORUM_CA."


class Option(NamedTuple):
    """An option, or the positional arguments if `flags` has no dash. A `kind` such as `list[int]` can be repeated."""

    flags: str
    kind: Any
    help: str
    default: Any = None
    """`...` makes the option required."""
    metavar: str | None = None
    minimum: int | None = None
    variable: str | None = None
    field: str = ""

    @property
    def name(self) -> str:
        return self.field or self.flags.split()[0].lstrip("-").replace("-", "_")


def add_options(parser: argparse.ArgumentParser, options: Iterable[Option], nargs: str = "+") -> None:
    for one in options:
        if not one.flags.startswith("-"):
            parser.add_argument(one.flags, metavar=one.metavar, nargs=nargs, help=one.help)
            continue
        more: dict[str, Any] = {"action": "store_true"}
        if one.kind is not bool:
            items = get_args(one.kind)
            more = {"action": "append" if items else "store", "type": items[0] if items else one.kind, "metavar": one.metavar}
        default = os.environ.get(one.variable or "") or one.default
        parser.add_argument(*one.flags.split(), dest=one.name, default=default, required=default is ..., help=one.help, **more)


def for_typer(options: Iterable[Option]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Gives a function with `**keywords` the signature from which typer reads the options."""
    import typer

    def parameter(one: Option) -> inspect.Parameter:
        if one.flags.startswith("-"):
            declared = typer.Option(*one.flags.split(), help=one.help, metavar=one.metavar, min=one.minimum, envvar=one.variable)
        else:
            declared = typer.Argument(help=one.help, metavar=f"{one.metavar}…")
        default = inspect.Parameter.empty if one.default is ... else one.default
        kind = one.kind | None if default is None else one.kind
        return inspect.Parameter(one.name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, declared])

    def decorate(function: Any) -> Any:
        function.__signature__ = inspect.Signature([parameter(one) for one in options])
        return function

    return decorate
