"""The `taskquorum` command.

Each command converts its arguments, makes one call of the client and prints what came back. It
exits 0 when the thing asked for was done, 1 when it was refused or failed, 2 for wrong usage.
"""

from __future__ import annotations

import sys
from importlib import import_module

from taskquorum.common.process import die_with_parent
from taskquorum.errors import TaskquorumError


def main() -> None:
    """Runs the command line of this process and exits."""
    die_with_parent()
    try:
        if sys.argv[1:2] == ["serve"]:
            # A node starts without what clients and agents need, which takes longer to load than the rest of it.
            import_module("taskquorum_server.cli.serve").alone(sys.argv[2:])
        else:
            from taskquorum.cli.application import app

            app()
    except (TaskquorumError, TimeoutError, ValueError, OSError) as error:
        from taskquorum.cli.output import print_failure

        print_failure(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
