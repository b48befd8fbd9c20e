"""An agent of the SDK in a process of its own, for the suite that kills it: its tasks call a provider, await children and sleep.

    python -m trust.step_worker --servers URL,URL --id NAME --run NAME --provider SOCKET

The run names the tasks' type, their quota and their budget. A task's result is the receipts of its own calls and of all below it.
"""

import argparse
import asyncio
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context, Task
from taskquorum.common.process import die_with_parent
from trust.provider import send
from trust.step_ledger import ESTIMATE, PLAIN, Try

CHILDREN = 2
SLOTS = 8
# A parent sleeps long enough to give up its slot; a task without children keeps it.
PARENT_SLEEP_S, LEAF_SLEEP_S = 1.5, 0.05
# An agent that hears of no leader for 3 s fails the attempts that come to a step.
RETRY = {"max_attempts": 20, "backoff_ms": 100, "max_backoff_ms": 500}


def task(run: str, name: str, depth: int, **options: Any) -> Task:
    """The top of a tree with `depth` levels below it. It has no deposit, which an attempt lost before any step would cost."""
    return Task(run, {"name": name, "depth": depth}, cost_estimate={"tokens": 0}, retry=RETRY, **options)


def prompts(name: str, depth: int) -> list[str]:
    """Those of a tree, in the order of the receipts in its result."""
    below = [prompt for n in range(CHILDREN if depth else 0) for prompt in prompts(f"{name}.{n}", depth - 1)]
    return [f"{name} before", f"{name} {PLAIN}", *below, f"{name} after"]


class Tree:
    """The function of all tasks."""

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
        receipt: int = await ctx.step("ask", self._call, ctx, by, quota=quota, estimate=estimate)
        return receipt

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
    agent = Agent(arguments.servers, id=arguments.id, slots=SLOTS, drain_grace_s=1.0)
    agent.add(arguments.run, Tree(arguments.id, arguments.run, Path(arguments.provider)).work)
    agent.run()


if __name__ == "__main__":
    main()
