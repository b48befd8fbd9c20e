"""The `taskquorum` command.

Each command converts its arguments, makes one call of the client and prints what came back. It
exits 0 when the thing asked for was done, 1 when it was refused or failed, 2 for wrong usage.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from taskquorum.common.process import die_with_parent
from taskquorum.common.release import has_server
from taskquorum.errors import TaskquorumError

SERVER_COMMANDS: Final = ("serve", "dev", "demo", "inspect", "backup", "restore", "mirror", "certs")
_EXTRA_CLI: Final = ("typer", "rich", "msgspec")


def main() -> None:
    """Runs the command line of this process and exits."""
    die_with_parent()
    try:
        _dispatch(sys.argv[1:])
    except (TaskquorumError, TimeoutError, ValueError, OSError) as error:
        from taskquorum.cli.plain_output import print_failure

        print_failure(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)


def _dispatch(arguments: list[str]) -> None:
    """Nodes and agents start without the other commands, which take longer to load than they do."""
    command = arguments[0] if arguments else ""
    if command in SERVER_COMMANDS and not has_server():
        raise ValueError(f"`{command}` needs the server, and only the client is installed: install the package taskquorum")
    if command == "serve":
        import_module("taskquorum_server.cli.serve").alone(arguments[1:])
    elif (command == "agent" and "--help" not in arguments) or not all(map(find_spec, _EXTRA_CLI)):
        from taskquorum.cli import plain_parser

        plain_parser.main(arguments)
    else:
        from taskquorum.cli.application import app

        app()
