"""`taskquorum agent` by argparse: typer and rich would double the size of taskquorum-client, and an agent's time to start.

`tests/packaging/test_client.py` holds its options to those of the whole command line.
"""

from __future__ import annotations

import argparse
import os
from typing import Any, Final

from taskquorum.cli.agent_runner import HELP, AgentOptions, run_agent
from taskquorum.client.transport import DEFAULT_SERVER
from taskquorum.common.release import release

_OTHERS: Final = "other commands than `agent` need: pip install 'taskquorum-client[cli]'"


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="taskquorum", epilog=_OTHERS, allow_abbrev=False)
    parser.add_argument("--token", help="Shown to the servers; better in TASKQUORUM_TOKEN.")
    parser.add_argument("--ca", help="PEM file of who issued the servers' certificates; TASKQUORUM_CA.")
    parser.add_argument("--version", action="version", version=f"taskquorum {release()}")
    parser.add_argument("command", metavar="agent", nargs=argparse.PARSER, help=run_agent.__doc__)
    given = parser.parse_args(arguments)
    if given.command[0] != "agent":
        parser.exit(2, f"taskquorum: {_OTHERS}\n")
    for variable, value in (("TASKQUORUM_TOKEN", given.token), ("TASKQUORUM_CA", given.ca)):
        if value is not None:
            os.environ[variable] = value
    run_agent(parse_agent(given.command[1:]))


def parse_agent(arguments: list[str]) -> AgentOptions:
    """Exits with 2 for wrong usage."""
    parser = argparse.ArgumentParser(prog="taskquorum agent", description=run_agent.__doc__, allow_abbrev=False)

    def option(*flags: str, **more: Any) -> None:
        action = parser.add_argument(*flags, **more)
        action.help = HELP[action.dest]

    option("targets", metavar="MODULE:FUNCTION", nargs="+")
    for flag in ("--capability", "--label", "--resource"):
        option(flag, action="append")
    for flag in ("--task-type", "--node-id", "--isolation", "--task-logs"):
        option(flag)
    option("--id", dest="agent_id")
    option("--slots", type=int)
    option("--typed", action="store_true")
    option("--grace", type=float, default=30.0)
    option("--verbose", "-v", action="store_true")
    option("--log-format", default=os.environ.get("TASKQUORUM_LOG_FORMAT") or "text")
    option("--server", default=os.environ.get("TASKQUORUM_SERVER") or DEFAULT_SERVER)
    option("--json", action="store_true")
    options = AgentOptions(**vars(parser.parse_intermixed_args(arguments)))
    if options.slots is not None and options.slots < 1:
        parser.error("--slots: at least 1")
    if options.grace < 0:
        parser.error("--grace: at least 0")
    return options
