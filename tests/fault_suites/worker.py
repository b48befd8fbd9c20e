"""An SDK agent process for suites that pause it. Each task runs until a given file exists.

    python -m tests.fault_suites.worker --servers URL,URL --id NAME --type TYPE

A task's data is `{"until": PATH}`. Its result names the agent and the epoch that ran it.
"""

import argparse
import time
from pathlib import Path
from typing import Any

from taskquorum import Agent
from taskquorum.agent.context import Context
from taskquorum.common.process import die_with_parent

LOOK_S = 0.02
HOLD_S = 120.0


def main() -> None:
    """Runs until SIGTERM."""
    die_with_parent()
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument("--servers", required=True)
    parser.add_argument("--id", required=True)
    parser.add_argument("--type", required=True)
    arguments = parser.parse_args()
    agent = Agent(arguments.servers.split(","), id=arguments.id, slots=4, drain_grace_s=1.0)

    def hold(context: Context, data: dict[str, Any]) -> dict[str, Any]:
        # This function ignores the loss of its lease on purpose. The cluster must reject its late result.
        deadline = time.monotonic() + HOLD_S
        while not Path(data["until"]).exists() and time.monotonic() < deadline:
            time.sleep(LOOK_S)
        return {"agent": arguments.id, "epoch": context.fence}

    agent.add(arguments.type, hold)
    agent.run()


if __name__ == "__main__":
    main()
