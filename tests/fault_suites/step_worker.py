"""An SDK agent process for the `steps` suite. Its tasks call a provider, await child tasks and sleep.

    python -m tests.fault_suites.step_worker --servers URL,URL --id NAME --run NAME --provider SOCKET

`--run` is the name of the task type, the quota and the budget. A task returns the receipts of its own calls and of its
descendants' calls.
"""

import argparse
import asyncio
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context, Task
from taskquorum.common.process import die_with_parent
from tests.fault_suites.provider import send
from tests.fault_suites.step_ledger import ESTIMATE, PLAIN, Try

CHILDREN = 2
SLOTS = 8
# A parent sleeps long enough to release its slot. A task without children keeps its slot while it sleeps.
PARENT_SLEEP_S, LEAF_SLEEP_S = 1.5, 0.05
# Several kills may hit the same task.
RETRY = {"max_attempts": 20, "backoff_ms": 100, "max_backoff_ms": 500}


def task(run: str, name: str, depth: int, **options: Any) -> Task:
    """Returns the root task of a tree with `depth` levels below it.

    Its cost estimate is zero, because an attempt that is lost before its first step would be charged that estimate.
    """
    return Task(run, {"name": name, "depth": depth}, cost_estimate={"tokens": 0}, retry=RETRY, **options)


def prompts(name: str, depth: int) -> list[str]:
    """Returns the prompts of a task tree, in the order of the receipts in its result."""
    below = [prompt for n in range(CHILDREN if depth else 0) for prompt in prompts(f"{name}.{n}", depth - 1)]
    return [f"{name} before", f"{name} {PLAIN}", *below, f"{name} after"]


class Tree:
    """Implements the task function for every task in a tree."""

    def __init__(self, agent: str, run: str, provider: Path) -> None:
        self._agent, self._run, self._provider = agent, run, provider

    async def work(self, ctx: Context, data: dict[str, Any]) -> list[int]:
        name, depth = data["name"], data["depth"]
        receipts = [await self._ask(ctx, f"{name} before"), await self._ask(ctx, f"{name} {PLAIN}")]
        if depth:
            results = await ctx.gather(task(self._run, f"{name}.{n}", depth - 1) for n in range(CHILDREN))
            receipts += [receipt for result in results for receipt in result]
        await ctx.sleep(PARENT_SLEEP_S if depth else LEAF_SLEEP_S)
        return [*receipts, await self._ask(ctx, f"{name} after")]

    async def _ask(self, ctx: Context, prompt: str) -> int:
        by = Try(ctx.task_id, prompt, ctx.fence)
        await send(self._provider, "reached", self._agent, by)
        quota, estimate = (self._run, {"tokens": ESTIMATE}) if by.is_estimated else (None, None)
        # `by` contains the epoch, which differs in every replay, so only the prompt identifies the call.
        return await ctx.step("ask", self._call, ctx, by, match=prompt, quota=quota, estimate=estimate)

    async def _call(self, ctx: Context, by: Try) -> int:
        try:
            reply = await send(self._provider, "call", self._agent, by)
        except asyncio.CancelledError:
            await send(self._provider, "interrupted", self._agent, by)
            raise
        ctx.add_cost(tokens=reply["tokens"])
        return int(reply["receipt"])


def main() -> None:
    """Runs until SIGTERM."""
    die_with_parent()
    parser = argparse.ArgumentParser(description=main.__doc__)
    for name in ("servers", "id", "run", "provider"):
        parser.add_argument(f"--{name}", required=True)
    arguments = parser.parse_args()
    agent = Agent(arguments.servers, id=arguments.id, slots=SLOTS, drain_grace_s=1.0, strict_replay=True)
    agent.add(arguments.run, Tree(arguments.id, arguments.run, Path(arguments.provider)).work)
    agent.run()


if __name__ == "__main__":
    main()
