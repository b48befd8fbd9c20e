"""The `taskquorum pool` commands, which start agents as jobs of Ray or Kubernetes while tasks wait."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import FrameType
from typing import Annotated, Final

import typer

from taskquorum.cli import demand
from taskquorum.cli.output import SERVER, ServerOption, print_line
from taskquorum.client.sync_client import Client
from taskquorum.common import logs

CLIENT_TIMEOUT_S: Final = 10.0
STOP_MARGIN_S: Final = 120.0
"""Time that `--stop` waits for the engine, in addition to the agents' grace period."""

pools = typer.Typer(help="Start agents on Ray or Kubernetes while tasks wait.", no_args_is_help=True)

FileArgument = Annotated[Path, typer.Argument(metavar="FILE", help="The pool file (YAML). Changes apply while the pool runs.")]
CheckOption = Annotated[bool, typer.Option("--check", help="Check the pool file and exit.")]
StopOption = Annotated[bool, typer.Option("--stop", help="Stop and delete all jobs of the pool, and exit.")]
LogFormatOption = Annotated[
    str, typer.Option(envvar="TASKQUORUM_LOG_FORMAT", help="Log format: text, or json for one object per line.")
]


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.add_typer(pools, name="pool")


@pools.command()
def ray(
    file: FileArgument,
    check: CheckOption = False,
    stop: StopOption = False,
    log_format: LogFormatOption = "text",
    server: ServerOption = SERVER,
) -> None:
    """Run a pool whose agents are Ray jobs.

    The jobs keep running when this command ends, and the next start continues with them.
    """
    _run("ray", file, check, stop, log_format, server)


@pools.command()
def kubernetes(
    file: FileArgument,
    check: CheckOption = False,
    stop: StopOption = False,
    log_format: LogFormatOption = "text",
    server: ServerOption = SERVER,
) -> None:
    """Run a pool whose agents are Kubernetes Jobs.

    The jobs keep running when this command ends, and the next start continues with them.
    """
    _run("kubernetes", file, check, stop, log_format, server)


pools.command("report")(demand.report)


def _run(engine: str, file: Path, check: bool, stop: bool, log_format: str, server: str) -> None:
    if check and stop:
        raise typer.BadParameter("pass either --check or --stop")
    if log_format not in ("text", "json"):
        raise typer.BadParameter(f"--log-format must be text or json, got {log_format!r}")
    logs.set_up("warning", log_format)
    try:
        open_engine = getattr(import_module(f"taskquorum.integrations.{engine}"), f"{engine.title()}Engine")
        from taskquorum.pools.loop import PoolLoop, remove_jobs
    except ModuleNotFoundError as error:
        raise ValueError(f"`pool {engine}` needs the package {error.name}. Install the extra: taskquorum[{engine}]") from error
    with Client(server, timeout_s=CLIENT_TIMEOUT_S) as client:
        loop = PoolLoop(file, engine, open_engine, client, server)
        try:
            if check:
                if refusal := getattr(loop.engine, "refusal", None):
                    raise refusal
                print_line(f"{file} is valid: {loop.file.minimum} to {loop.file.maximum} agents on {loop.engine.place}")
            elif stop:
                if engine == "ray":  # Kubernetes signals only the agent, which then drains itself.
                    loop.drain()
                remove_jobs(loop.engine, loop.file.agent.grace_s + STOP_MARGIN_S)
                print_line(f"the pool {loop.file.name} has no jobs left")
            else:
                with _until_signal():
                    loop.run()
        finally:
            loop.engine.close()


@contextlib.contextmanager
def _until_signal() -> Iterator[None]:
    """Ends the block at the first SIGTERM or SIGINT. Later signals are ignored, because the process is already exiting."""
    numbers = [signal.SIGTERM, *([] if signal.getsignal(signal.SIGINT) is signal.SIG_IGN else [signal.SIGINT])]

    def interrupt(number: int, frame: FrameType | None) -> None:
        # With SIG_IGN, Python would print an error for a second signal that has already arrived.
        for one in numbers:
            signal.signal(one, lambda number, frame: None)
        raise KeyboardInterrupt

    with contextlib.suppress(KeyboardInterrupt):
        for one in numbers:
            signal.signal(one, interrupt)
        yield
    # Python removes its handlers while it shuts down, but keeps ignoring a signal.
    for one in numbers:
        signal.signal(one, signal.SIG_IGN)
