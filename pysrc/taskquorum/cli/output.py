"""How commands print: tables on a terminal, plain lines elsewhere, JSON when asked.

What always holds: standard output carries the answer and nothing else; failures go to standard error.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import orjson
import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from taskquorum.cli.plain_output import as_shown as as_shown
from taskquorum.cli.plain_output import on_terminal as on_terminal
from taskquorum.cli.plain_output import print_json as print_json
from taskquorum.cli.plain_output import say as say
from taskquorum.client.transport import DEFAULT_SERVER
from taskquorum.common.blob import Blob

ServerOption = Annotated[
    str,
    typer.Option("--server", envvar="TASKQUORUM_SERVER", help="URL[,URL…] of any servers of the cluster.", show_default=False),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the answer as JSON.")]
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
    "suspect": "yellow",
    "cordoned": "yellow",
    "draining": "yellow",
    "cancelled": "dim",
    "skipped": "dim",
}


_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def print_rows(columns: Sequence[str], rows: Sequence[Sequence[Any]], title: str | None = None) -> None:
    """A table on a terminal; elsewhere a line per row, tab between, without a heading."""
    if not on_terminal():
        for row in rows:
            sys.stdout.write("\t".join(text(cell) for cell in row) + "\n")
        sys.stdout.flush()
        return
    table = Table(title=title, header_style="bold", title_justify="left")
    for at, column in enumerate(columns):
        table.add_column(column, no_wrap=at == 0)  # What names the row stays whole where the others do not fit.
    for row in rows:
        cells = [visible(text(cell)) for cell in row]
        table.add_row(*(Text(cell, STYLES.get(cell, "")) for cell in cells))
    Console().print(table)


def print_fields(fields: Mapping[str, Any]) -> None:
    """Name and value, one a line; what is None or empty is left out."""
    shown = {name: value for name, value in fields.items() if value not in (None, "", [], {})}
    width = max(map(len, shown), default=0)
    for name, value in shown.items():
        line = f"{name:<{width}}  {visible(text(value))}" if on_terminal() else f"{name}\t{text(value)}"
        sys.stdout.write(line + "\n")
    sys.stdout.flush()


def text(value: Any) -> str:
    """One cell: nothing for None, JSON for what has structure."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.3f}".rstrip("0").rstrip(".")
    if isinstance(value, Mapping | list | tuple | Blob):
        return orjson.dumps(value, default=as_shown).decode()
    return str(value)


def amounts_text(amounts: Mapping[str, int] | None) -> str:
    """As commands take them: `tokens=812 calls=1`."""
    return " ".join(f"{unit}={amount}" for unit, amount in (amounts or {}).items())


def visible(shown: str) -> str:
    """Text with its control characters written out: a terminal would obey them, whoever they come from."""
    return _CONTROL.sub(lambda found: f"\\x{ord(found[0]):02x}", shown)
