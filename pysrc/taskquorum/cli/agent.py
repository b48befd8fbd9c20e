"""Declares `taskquorum agent` and `taskquorum exec` for typer. `agent_runner.py` and `exec_runner.py` implement them."""

from __future__ import annotations

from typing import Any

import typer

from taskquorum.cli import agent_runner, exec_runner
from taskquorum.cli.agent_runner import AgentOptions, run_agent
from taskquorum.cli.exec_runner import ExecOptions, run_exec
from taskquorum.cli.option_table import for_typer


def register(app: typer.Typer) -> None:
    """Adds the commands to the application."""
    app.command()(agent)
    app.command("exec", context_settings={"allow_interspersed_args": False})(execute)


@for_typer(agent_runner.OPTIONS)
def agent(**given: Any) -> None:
    """Run an agent that executes tasks with your Python functions.

    On SIGTERM or Ctrl-C, the agent stops taking new tasks and waits for the running ones to finish.
    """
    run_agent(AgentOptions(**given))


@for_typer(exec_runner.OPTIONS)
def execute(**given: Any) -> None:
    """Run an agent that executes each task with a program in any language.

    The program reads the task's data as JSON from standard input. Its result is the JSON that it writes to the file named by
    TASKQUORUM_RESULT, or else the last line of its standard output. Any exit code other than 0 fails the attempt.

    The program's output is streamed to `taskquorum follow`. If the task is cancelled or times out, the program gets SIGTERM.
    """
    run_exec(ExecOptions(**given))
