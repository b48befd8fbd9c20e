"""The `taskquorum dev` and `taskquorum demo` commands, which run a cluster on the local machine."""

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
    nodes: Annotated[int, typer.Option(min=1, max=9, help="Number of nodes.")] = 3,
    agents: Annotated[
        int,
        typer.Option(
            min=0, max=64, help="Number of example agents. They handle the task types echo, sleep, sum, fan, plan and fail."
        ),
    ] = 4,
    data_dir: Annotated[
        Path | None, typer.Option(help="Keep data and logs in this directory. Default: a temporary one that is deleted on exit.")
    ] = None,
    http_port: Annotated[
        int, typer.Option(help="The HTTP port of the first node. The other nodes use the following ports.")
    ] = 8080,
    json: JsonOption = False,
) -> None:
    """Start a local cluster with example agents, for development.

    It runs until Ctrl-C, and restarts any node or agent that exits. If a port is in use, it prints a warning and uses a free one.
    """
    from taskquorum_server.tools.dev_cluster import run_dev

    raise typer.Exit(run_dev(nodes=nodes, agents=agents, data_dir=data_dir, http_port=http_port, json=json))


def demo(
    folder: Annotated[
        Path | None,
        typer.Argument(metavar="[FOLDER]", help="The folder of text files to process. Default: Python's standard library."),
    ] = None,
    files: Annotated[
        int | None, typer.Option(min=8, max=4_000, help="Maximum number of files to process. Default: 24, or 600 with a FOLDER.")
    ] = None,
    report: Annotated[
        Path | None,
        typer.Option(help="The path of the HTML report. Default: report.html, or a numbered name if that is taken."),
    ] = None,
    data_dir: Annotated[Path | None, typer.Option(help="The directory for the nodes' data and logs. Implies --keep.")] = None,
    keep: Annotated[bool, typer.Option(help="Keep the data and logs when the demo exits.")] = False,
    faults: Annotated[bool, typer.Option(help="Kill the leader and an agent while the job is running.")] = True,
    json: JsonOption = False,
) -> None:
    """Watch tasks survive a killed leader and a killed agent.

    Agents call a fake paid model in recorded steps. The demo checks that no task is lost and that no call is paid for twice.
    """
    from taskquorum_server.tools.demo import DemoOptions, run_demo

    files = files or (24 if folder is None else 600)
    options = DemoOptions(folder=folder, files=files, report=report, data_dir=data_dir, keep=keep, json=json, faults=faults)
    raise typer.Exit(run_demo(options))
