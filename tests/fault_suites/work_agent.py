"""An SDK agent process whose only task makes one paid call in a step (see tests/fault_suites/work.py).

    python -m tests.fault_suites.work_agent --servers URL,URL --id NAME --folder DIRECTORY

The agent's id is also its task type, so a caller chooses which agent runs a task. Each call appends the task's name to the file
`<id>.calls` in the folder. The call of a task with `is_long` returns only when the file `release` exists there.
"""

import argparse
import asyncio
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context
from taskquorum.common.process import die_with_parent

SLOTS = 32
RELEASE = "release"
POLL_S = 0.05
POLLS_MAX = 6_000


def calls_file(folder: Path, agent_id: str) -> Path:
    return folder / f"{agent_id}.calls"


class PaidTask:
    """Implements the task function of one agent."""

    def __init__(self, folder: Path, agent_id: str) -> None:
        self._calls = calls_file(folder, agent_id)
        self._release = folder / RELEASE

    async def work(self, ctx: Context, data: dict[str, Any]) -> str:
        return await ctx.step("call", self._call, data["name"], data["is_long"])

    async def _call(self, name: str, is_long: bool) -> str:
        with self._calls.open("a") as calls:
            calls.write(f"{name}\n")
        for _ in range(POLLS_MAX):
            if not is_long or self._release.exists():
                return name
            await asyncio.sleep(POLL_S)
        raise TimeoutError(f"{self._release} was not created within {POLLS_MAX * POLL_S:g} s")


def main() -> None:
    """Runs until SIGTERM."""
    die_with_parent()
    parser = argparse.ArgumentParser(description=main.__doc__)
    for name in ("servers", "id", "folder"):
        parser.add_argument(f"--{name}", required=True)
    arguments = parser.parse_args()
    agent = Agent(arguments.servers, id=arguments.id, slots=SLOTS, drain_grace_s=0, strict_replay=True)
    agent.add(arguments.id, PaidTask(Path(arguments.folder), arguments.id).work)
    agent.run()


if __name__ == "__main__":
    main()
