"""Declares `taskquorum agent` and `taskquorum exec` for typer. `agent_runner.py` and `exec_runner.py` implement them."""

from __future__ import annotations

from typing import Annotated

import typer

from taskquorum.cli.agent_runner import HELP, AgentOptions, run_agent
from taskquorum.cli.exec_runner import HELP as EXEC_HELP
from taskquorum.cli.exec_runner import KILL_AFTER_S, ExecOptions, run_exec
from taskquorum.cli.output import SERVER, JsonOption, ServerOption

Capabilities = Annotated[list[str] | None, typer.Option(help=HELP["capability"])]
Slots = Annotated[int | None, typer.Option(min=1, help=HELP["slots"])]
Labels = Annotated[list[str] | None, typer.Option(help=HELP["label"])]
Resources = Annotated[list[str] | None, typer.Option(help=HELP["resource"])]
AgentId = Annotated[str | None, typer.Option("--id", help=HELP["agent_id"])]
NodeId = Annotated[str | None, typer.Option(help=HELP["node_id"])]
Tasks = Annotated[int | None, typer.Option(min=1, help=HELP["tasks"])]
Idle = Annotated[float | None, typer.Option(metavar="SECONDS", help=HELP["idle"])]
Grace = Annotated[float | None, typer.Option(min=0, help=HELP["grace"])]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help=HELP["verbose"])]
LogFormat = Annotated[str, typer.Option(envvar="TASKQUORUM_LOG_FORMAT", help=HELP["log_format"])]


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command()(agent)
    app.command("exec", context_settings={"allow_interspersed_args": False})(execute)


def agent(
    targets: Annotated[list[str], typer.Argument(metavar="MODULE:FUNCTION…", help=HELP["targets"])],
    capability: Capabilities = None,
    slots: Slots = None,
    label: Labels = None,
    resource: Resources = None,
    task_type: Annotated[str | None, typer.Option(help=HELP["task_type"])] = None,
    agent_id: AgentId = None,
    node_id: NodeId = None,
    isolation: Annotated[str | None, typer.Option(help=HELP["isolation"])] = None,
    task_logs: Annotated[str | None, typer.Option(metavar="LEVEL", help=HELP["task_logs"])] = None,
    typed: Annotated[bool, typer.Option("--typed", help=HELP["typed"])] = False,
    publish: Annotated[bool, typer.Option("--publish", help=HELP["publish"])] = False,
    strict_replay: Annotated[bool, typer.Option("--strict-replay", help=HELP["strict_replay"])] = False,
    record_inputs: Annotated[bool, typer.Option("--record-inputs", help=HELP["record_inputs"])] = False,
    fail_on_warnings: Annotated[bool, typer.Option("--fail-on-warnings", help=HELP["fail_on_warnings"])] = False,
    check_replay: Annotated[bool, typer.Option("--check-replay", help=HELP["check_replay"])] = False,
    tasks: Tasks = None,
    idle: Idle = None,
    grace: Grace = None,
    verbose: Verbose = False,
    log_format: LogFormat = "text",
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run an agent that executes tasks with your Python functions.

    On SIGTERM or Ctrl-C, the agent stops taking new tasks and waits for the running ones to finish.
    """
    run_agent(AgentOptions(**locals()))


def execute(
    command: Annotated[list[str], typer.Argument(metavar="PROGRAM…", help=EXEC_HELP["command"])],
    task_type: Annotated[str, typer.Option(help=EXEC_HELP["task_type"])],
    capability: Capabilities = None,
    slots: Slots = None,
    label: Labels = None,
    resource: Resources = None,
    agent_id: AgentId = None,
    node_id: NodeId = None,
    kill_after: Annotated[float, typer.Option(metavar="SECONDS", help=EXEC_HELP["kill_after"])] = KILL_AFTER_S,
    no_retry_code: Annotated[list[int] | None, typer.Option(metavar="CODE", help=EXEC_HELP["no_retry_code"])] = None,
    publish: Annotated[bool, typer.Option("--publish", help=EXEC_HELP["publish"])] = False,
    description: Annotated[str | None, typer.Option(help=EXEC_HELP["description"])] = None,
    schema: Annotated[str | None, typer.Option(metavar="FILE", help=EXEC_HELP["schema"])] = None,
    tasks: Tasks = None,
    idle: Idle = None,
    grace: Grace = None,
    verbose: Verbose = False,
    log_format: LogFormat = "text",
    server: ServerOption = SERVER,
    json: JsonOption = False,
) -> None:
    """Run an agent that executes each task with a program in any language.

    The program reads the task's data as JSON from standard input. Its result is the JSON that it writes to the file named by
    TASKQUORUM_RESULT, or else the last line of its standard output. Any exit code other than 0 fails the attempt.

    The program's output is streamed to `taskquorum follow`. If the task is cancelled or times out, the program gets SIGTERM.
    """
    run_exec(ExecOptions(**locals()))
