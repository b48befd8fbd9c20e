"""Formats the output of commands: tables on a terminal, plain lines in a pipe, and JSON on request.

Standard output carries only the result, and errors go to standard error. Users' text is escaped as `plain_output.py` describes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from taskquorum.cli.plain_output import json_text as json_text
from taskquorum.cli.plain_output import on_terminal as on_terminal
from taskquorum.cli.plain_output import print_entry as print_entry
from taskquorum.cli.plain_output import print_json as print_json
from taskquorum.cli.plain_output import print_line as print_line
from taskquorum.cli.plain_output import print_text as print_text
from taskquorum.cli.plain_output import say as say
from taskquorum.client.transport import DEFAULT_SERVER
from taskquorum.common.blob import Blob
from taskquorum.common.control_characters import one_line
from taskquorum.common.money import MONEY, format_money

ServerOption = Annotated[
    str,
    typer.Option(
        "--server", metavar="URL", envvar="TASKQUORUM_SERVER", help="Address of a node, or several separated by commas."
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the output as JSON.")]
TenantOption = Annotated[str | None, typer.Option(metavar="NAME", help="The tenant. Default: the token's tenant.")]
SERVER = DEFAULT_SERVER

STYLES = {
    "completed": "green",
    "healthy": "green",
    "up": "green",
    "running": "cyan",
    "failed": "red",
    "down": "red",
    "lost": "red",
    "damaged": "red",
    "parked": "yellow",
    "lagging": "yellow",
    "suspect": "yellow",
    "cordoned": "yellow",
    "draining": "yellow",
    "cancelled": "dim",
    "skipped": "dim",
}


def print_rows(columns: Sequence[str], rows: Sequence[Sequence[Any]], title: str | None = None) -> None:
    """Prints a table on a terminal. In a pipe, prints one tab-separated line per row, without a header."""
    if not on_terminal():
        for row in rows:
            print_line(*map(text, row))
        return
    # rich is slow to import, and output to a pipe does not need it.
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table(title=title, header_style="bold", title_justify="left")
    for at, column in enumerate(columns):
        table.add_column(column, no_wrap=at == 0)  # The first column identifies the row, so it is never wrapped.
    for row in rows:
        cells = [one_line(text(cell)) for cell in row]
        table.add_row(*(Text(cell, STYLES.get(cell, "")) for cell in cells))
    Console().print(table)


def print_fields(fields: Mapping[str, Any]) -> None:
    """Prints each field's name and value on a line, and skips empty values."""
    shown = {name: value for name, value in fields.items() if value not in (None, "", [], {})}
    width = max(map(len, shown), default=0)
    for name, value in shown.items():
        if on_terminal():
            # Continuation lines are indented to the value's column, so they cannot be mistaken for fields.
            print_text(f"{one_line(name):<{width}}  " + text(value).replace("\n", "\n" + " " * (width + 2)) + "\n")
        else:
            print_line(name, text(value))


def text(value: Any) -> str:
    """Formats a value for a table cell. None becomes an empty string, and containers become JSON."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}".rstrip("0").rstrip(".")
    if isinstance(value, Mapping | list | tuple | Blob):
        return json_text(value)
    return str(value)


def stored_text(value: Any) -> str:
    """Like `text`, but does not round floats, because the value is a user's data."""
    return json_text(value) if isinstance(value, float) else text(value)


def amount_text(unit: str, amount: int, currency: str | None) -> str:
    """Formats an amount without its unit. Money stays in millionths if the server did not report its currency."""
    return format_money(amount, currency) if unit == MONEY and currency else str(amount)


def amounts_text(amounts: Mapping[str, int] | None, currency: str | None = None) -> str:
    """Formats amounts in the syntax that commands accept, such as `tokens=812 money=0.25 USD`."""
    return " ".join(f"{unit}={amount_text(unit, amount, currency)}" for unit, amount in (amounts or {}).items())
