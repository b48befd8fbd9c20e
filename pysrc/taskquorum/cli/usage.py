"""The `taskquorum usage` command, which prints today's outcomes and cost."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from taskquorum.cli.output import SERVER, JsonOption, ServerOption, amounts_text, print_json, print_rows, say
from taskquorum.client.sync_client import Client


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(usage)


def usage(
    by_model: Annotated[bool, typer.Option("--by-model", help="Show one row for each model instead of each task type.")] = False,
    tenant: Annotated[str | None, typer.Option(metavar="NAME", help="The tenant. Default: the token's tenant.")] = None,
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Show today's outcomes and cost by task type or model. The day starts at midnight UTC."""
    with Client(server) as client:
        today = client.usage(tenant=tenant)
    if json:
        print_json(today)
        return
    rows: Sequence[Mapping[str, Any]]
    if by_model:
        rows = today["models"]
        fields = ["model", "calls", "failed", "retries", "mean_duration_ms"]
    else:
        rows = [*today["task_types"], {**today["total"], "task_type": "(total)"}]
        fields = ["task_type", "completed", "failed", "cancelled", "retries", "mean_duration_ms", "mean_wait_ms"]
    cells = [[*(row.get(name) for name in fields), amounts_text(row["cost"], today["currency"])] for row in rows]
    print_rows([*(name.replace("_", " ") for name in fields), "cost"], cells)
    if not today["complete"]:
        say("This node did not see the whole day, so the real totals may be higher. Try another node with --server.")
