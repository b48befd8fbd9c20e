"""Commands that run a cluster on this machine: dev and demo."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from taskquorum.cli.output import JsonOption


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    for function in (dev, demo):
        app.command()(function)


def dev(
    nodes: Annotated[int, typer.Option(min=1, max=9)] = 3,
    agents: Annotated[int, typer.Option(min=0, max=64, help="Agents that echo, sleep and fail on demand.")] = 4,
    data_dir: Annotated[Path | None, typer.Option(help="Kept when given, else a temporary place.")] = None,
    http_port: Annotated[int, typer.Option(help="Of the first node; the next ones follow.")] = 8080,
    json: JsonOption = False,
) -> None:
    """Run a cluster of processes on this machine until Ctrl-C."""
    from taskquorum_server.tools.dev_cluster import run_dev

    raise typer.Exit(run_dev(nodes=nodes, agents=agents, data_dir=data_dir, http_port=http_port, json=json))


def demo(
    folder: Annotated[Path | None, typer.Argument(metavar="[FOLDER]", help="Default: this Python's own library.")] = None,
    files: Annotated[int | None, typer.Option(min=8, max=4_000, help="At most so many files: 24, of a FOLDER 600.")] = None,
    report: Annotated[Path, typer.Option(help="Where the report goes.")] = Path("report.html"),
    data_dir: Annotated[Path | None, typer.Option(help="Where nodes keep data and logs; implies --keep.")] = None,
    keep: Annotated[bool, typer.Option(help="Keep data and logs.")] = False,
    faults: Annotated[bool, typer.Option(help="Kill a leader and an agent on the way.")] = True,
    json: JsonOption = False,
) -> None:
    """Agents call a fake paid model while a leader and an agent are killed; checks that nothing is lost or paid twice."""
    from taskquorum_server.tools.demo import DemoOptions, run_demo

    files = files or (24 if folder is None else 600)
    options = DemoOptions(folder=folder, files=files, report=report, data_dir=data_dir, keep=keep, json=json, faults=faults)
    raise typer.Exit(run_demo(options))
