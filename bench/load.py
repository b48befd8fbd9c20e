"""Generates load: open-loop requests, and agents that complete tasks without doing any work.

In an open loop, each request is due at a fixed time whether or not earlier requests have finished, and its latency is measured
from that time. A stall therefore shows up in every request that it delayed, which avoids coordinated omission.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

import orjson

from bench.agent import Attempt, Message, RawAgent
from bench.histogram import Histogram
from tests.support.cluster import Cluster, Node
from tests.support.wire import Pool

TASK = orjson.dumps({"task_type": "bench", "task_data": {"text": "x" * 64}})


@dataclass
class Outcome:
    """The latencies and failures of an open-loop run."""

    offered_per_s: float
    seconds: float = 0.0
    latency: Histogram = field(default_factory=Histogram)
    failed: int = 0

    def summary(self) -> dict[str, object]:
        done = self.latency.count
        return {
            "offered_per_s": self.offered_per_s,
            "done_per_s": round(done / self.seconds, 1) if self.seconds else None,
            "failed": self.failed,
            **self.latency.summary(),
        }


async def open_loop(
    rate: float, seconds: float, request: Callable[[int], Awaitable[bool]], outstanding_max: int = 5000
) -> Outcome:
    """Calls `request(number)` `rate` times per second for `seconds`. A request succeeded if it returns True.

    While `outstanding_max` requests are in flight, the machine is overloaded, so further requests count as failed without being
    sent.
    """
    outcome = Outcome(rate)
    running: set[asyncio.Task[None]] = set()

    async def one(number: int, due: float) -> None:
        try:
            done = await request(number)
        except OSError:
            done = False
        if done:
            outcome.latency.record(time.perf_counter() - due)
        else:
            outcome.failed += 1

    start = time.perf_counter()
    for number in range(int(rate * seconds)):
        due = start + number / rate
        ahead = due - time.perf_counter()
        if ahead > 0:
            await asyncio.sleep(ahead)
        if len(running) >= outstanding_max:
            outcome.failed += 1
            continue
        task = asyncio.create_task(one(number, due))
        running.add(task)
        task.add_done_callback(running.discard)
    if running:
        await asyncio.wait(running, timeout=30)
    outcome.seconds = time.perf_counter() - start
    return outcome


async def submits(cluster: Cluster, rate: float, seconds: float, connections: int = 16, nodes: Sequence[Node] = ()) -> Outcome:
    """Submits single tasks at a fixed rate, spread evenly over `nodes`, or by default over all running nodes."""
    pools = [Pool(node.http_port, connections) for node in nodes or cluster.alive]

    async def request(number: int) -> bool:
        status, _ = await pools[number % len(pools)].call("POST", "/tasks/distributed", TASK)
        return status == 202

    try:
        return await open_loop(rate, seconds, request)
    finally:
        for pool in pools:
            pool.close()


class TurnaroundAgent(RawAgent):
    """An agent that completes tasks immediately, and reports up to `batch` results in one request."""

    def __init__(self, name: str, port: int, batch: int, on_assigned: Callable[[str], None], task_type: str = "bench") -> None:
        super().__init__(name, [port], max(batch * 2, 8), task_type, report_max=batch)
        self._on_assigned = on_assigned

    def assigned(self, attempt: Attempt, assignment: Message) -> None:
        self._on_assigned(attempt[0])
        self.complete(attempt)
