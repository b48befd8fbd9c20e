"""The `taskquorum` command.

Each command parses its arguments, calls the client and prints the response. The exit code is 0 for success, 1 if the request was
rejected or failed, and 2 for incorrect usage.
"""

from __future__ import annotations

import gc
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from taskquorum.cli.plain_output import print_failure, print_line, set_up_streams
from taskquorum.common.process import die_with_parent
from taskquorum.common.release import SERVER_COMMANDS, has_server, release
from taskquorum.errors import TaskquorumError

_EXTRA_CLI: Final = ("typer", "rich", "msgspec")


def main() -> None:
    """Runs the command line and exits."""
    die_with_parent()
    set_up_streams()
    try:
        _dispatch(sys.argv[1:])
    except (TaskquorumError, TimeoutError, ValueError, OSError) as error:
        print_failure(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)


def _dispatch(arguments: list[str]) -> None:
    """Runs the right parser. `serve`, `agent` and `exec` start faster by not importing the other commands."""
    command = arguments[0] if arguments else ""
    if command in SERVER_COMMANDS and not has_server():
        raise ValueError(
            f"`{command}` needs the server, but only the client is installed. To get it, install the package taskquorum"
        )
    if command == "--version":
        print_line(f"taskquorum {release()}")
    elif command == "serve" and "--help" not in arguments:
        import_module("taskquorum_server.cli.serve").alone(arguments[1:])
    elif (command in ("agent", "exec") and "--help" not in arguments) or not all(map(find_spec, _EXTRA_CLI)):
        from taskquorum.cli import plain_parser

        plain_parser.main(arguments)
    else:
        # Garbage collection is paused during the imports. They create many objects and almost no garbage, so it only costs time.
        gc.disable()
        from taskquorum.cli.commands import application_for

        app = application_for(command)
        gc.freeze()
        gc.enable()
        app()
