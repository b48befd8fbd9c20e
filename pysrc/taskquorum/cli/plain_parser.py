"""Parses `agent` and `exec` with argparse, because typer and rich would double the client's size and an agent's start time."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from typing import Any, Final

from taskquorum.cli import agent_runner, exec_runner
from taskquorum.cli.agent_runner import AgentOptions, run_agent
from taskquorum.cli.exec_runner import ExecOptions, run_exec
from taskquorum.cli.option_table import CA_HELP, SERVER_HELP, TOKEN_HELP, Option, add_options
from taskquorum.common.release import release
from taskquorum.common.urls import default_servers

COMMANDS: Final = ("agent", "exec")
_OTHERS: Final = (
    "commands other than `agent` and `exec` need extra packages. Install them with: pip install 'taskquorum-client[cli]'"
)


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="taskquorum", epilog=_OTHERS, allow_abbrev=False)
    parser.add_argument("--server", help=SERVER_HELP)
    _add_credentials(parser)
    parser.add_argument("--version", action="version", version=f"taskquorum {release()}")
    parser.add_argument(
        "command", metavar="{agent,exec}", nargs=argparse.PARSER, help="Run an agent with Python functions or with a program."
    )
    given = parser.parse_args(arguments)
    if given.command[0] not in COMMANDS:
        parser.exit(2, f"taskquorum: {_OTHERS}\n")
    _export(TASKQUORUM_SERVER=given.server, TASKQUORUM_TOKEN=given.token, TASKQUORUM_CA=given.ca)
    if given.command[0] == "agent":
        run_agent(parse_agent(given.command[1:]))
    else:
        run_exec(parse_exec(given.command[1:]))


def _add_credentials(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--token", help=TOKEN_HELP)
    parser.add_argument("--ca", help=CA_HELP)


def _export(**variables: str | None) -> None:
    """Stores options in the environment, where the agent's client reads them."""
    os.environ.update({name: value for name, value in variables.items() if value is not None})


def parse_agent(arguments: list[str]) -> AgentOptions:
    """Parses the options of `agent`. Exits with 2 if they are invalid."""
    parser = _Parser("agent", run_agent.__doc__, agent_runner.OPTIONS, "+")
    return AgentOptions(**parser.checked(parser.parse_intermixed_args(arguments)))


def parse_exec(arguments: list[str]) -> ExecOptions:
    """Parses the options of `exec`. Everything from the program's name on belongs to the program. Exits with 2 if invalid."""
    parser = _Parser("exec", run_exec.__doc__, exec_runner.OPTIONS, argparse.REMAINDER)
    given = parser.parse_args(arguments)
    if given.command[:1] == ["--"]:
        del given.command[0]
    if not given.command:
        parser.error("the program is missing. Name it after --, as in: taskquorum exec --task-type train -- ./train.sh")
    return ExecOptions(**parser.checked(given))


class _Parser(argparse.ArgumentParser):
    def __init__(self, command: str, description: str | None, options: Sequence[Option], nargs: str) -> None:
        super().__init__(prog=f"taskquorum {command}", description=description, allow_abbrev=False)
        self._options = options
        add_options(self, options, nargs)
        self.set_defaults(server=default_servers())
        _add_credentials(self)

    def checked(self, parsed: argparse.Namespace) -> dict[str, Any]:
        """Checks the ranges of the options and returns them, except for the credentials, which go into the environment."""
        given = vars(parsed)
        _export(TASKQUORUM_TOKEN=given.pop("token"), TASKQUORUM_CA=given.pop("ca"))
        for one in self._options:
            if one.minimum is not None and (value := given[one.name]) is not None and value < one.minimum:
                self.error(f"{one.flags} must be at least {one.minimum}, got {value}")
        return given
