"""An agent that runs as a Ray job, and spreads the work of a task over the Ray cluster with `ray.remote`."""

import math

import ray

from taskquorum import Agent, Context

BATCH = 100_000
agent = Agent()


@ray.remote
def count_between(start: int, stop: int) -> int:
    return sum(all(n % d for d in range(2, math.isqrt(n) + 1)) for n in range(max(start, 2), stop))


def count_batch(start: int, stop: int) -> int:
    if not ray.is_initialized():
        ray.init()
    parts = [count_between.remote(at, min(at + 25_000, stop)) for at in range(start, stop, 25_000)]
    return sum(ray.get(parts))


@agent.task
async def count_primes(ctx: Context, data: dict[str, int]) -> int:
    """Counts the primes below a limit. If the job dies, the next one continues after the last recorded batch."""
    total = 0
    for start in range(0, data["below"], BATCH):
        total += await ctx.step("batch", count_batch, start, min(start + BATCH, data["below"]))
    return total
