"""`taskquorum agent`: functions as an agent, until SIGTERM."""

from __future__ import annotations

from typing import Annotated

import typer

from taskquorum.cli.agent_runner import HELP, AgentOptions, run_agent
from taskquorum.cli.output import SERVER, JsonOption, ServerOption


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(agent)


def agent(
    targets: Annotated[list[str], typer.Argument(metavar="MODULE:FUNCTION…", help=HELP["targets"])],
    capability: Annotated[list[str] | None, typer.Option(help=HELP["capability"])] = None,
    slots: Annotated[int | None, typer.Option(min=1, help=HELP["slots"])] = None,
    label: Annotated[list[str] | None, typer.Option(help=HELP["label"])] = None,
    resource: Annotated[list[str] | None, typer.Option(help=HELP["resource"])] = None,
    task_type: Annotated[str | None, typer.Option(help=HELP["task_type"])] = None,
    agent_id: Annotated[str | None, typer.Option("--id", help=HELP["agent_id"])] = None,
    node_id: Annotated[str | None, typer.Option(help=HELP["node_id"])] = None,
    isolation: Annotated[str | None, typer.Option(help=HELP["isolation"])] = None,
    task_logs: Annotated[str | None, typer.Option(metavar="LEVEL", help=HELP["task_logs"])] = None,
    typed: Annotated[bool, typer.Option("--typed", help=HELP["typed"])] = False,
    grace: Annotated[float, typer.Option(min=0, help=HELP["grace"])] = 30.0,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help=HELP["verbose"])] = False,
    log_format: Annotated[str, typer.Option(envvar="TASKQUORUM_LOG_FORMAT", help=HELP["log_format"])] = "text",
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run an agent from Python functions until SIGTERM, then drain."""
    run_agent(AgentOptions(**locals()))
