"""Tests that restarting all nodes one at a time fails no request, while clients submit tasks and an agent runs them."""

import asyncio
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent, AsyncClient, Context, Task, TaskquorumError
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

RATE = 500
"""Submits per second."""
BEAT_S = 0.02
UNDER_WAY_MAX = 1000
"""Limit on submits in flight, so that they do not pile up on a slow machine. The test prints the rate that it reached."""
WORKED_ONE_IN = 25


class Load:
    """Submits `RATE` tasks per second without waiting for responses, and records the outcome of each submit."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.acked: list[tuple[str, str]] = []
        """The id and type of each acknowledged task."""
        self.errors: list[TaskquorumError] = []
        self._under_way: set[asyncio.Task[None]] = set()
        self._sent = 0
        self._next: asyncio.TimerHandle | None = None
        self.began = time.monotonic()

    def beat(self) -> None:
        loop = asyncio.get_running_loop()
        # Compute the number of submits from the clock, because each beat is delayed by the duration of the previous one.
        due = round(RATE * (time.monotonic() - self.began)) - self._sent
        for _ in range(min(due, UNDER_WAY_MAX - len(self._under_way))):
            submit = loop.create_task(self._submit("kept" if self._sent % WORKED_ONE_IN else "worked"))
            self._sent += 1
            self._under_way.add(submit)
            submit.add_done_callback(self._under_way.discard)
        self._next = loop.call_later(BEAT_S, self.beat)

    async def _submit(self, kind: str) -> None:
        try:
            self.acked.append(((await self.client.submit(Task(kind))).id, kind))
        except TaskquorumError as error:
            self.errors.append(error)

    async def end(self) -> float:
        """Stops submitting, waits for the outstanding responses, and returns the rate of acknowledged submits per second."""
        assert self._next is not None
        self._next.cancel()
        rate = len(self.acked) / (time.monotonic() - self.began)
        await asyncio.gather(*self._under_way)
        return rate


def restart(cluster: Cluster, node: Node) -> None:
    """Drains the node, restarts it and ends the drain."""
    other = next(peer for peer in cluster.alive if peer is not node)
    assert other.call("POST", f"/cluster/nodes/{node.name}/drain", {"deadline_ms": 10_000}).status == 202

    def drained() -> bool:
        nodes = other.call("GET", "/cluster/nodes").body["nodes"]
        return any(item["node_id"] == node.name and item["status"] == "drained" for item in nodes)

    until(drained, f"{node.name} is drained", 30)
    node.kill(signal.SIGTERM)
    assert node.process is not None and node.process.returncode == 0
    cluster.restart(node)
    assert other.call("DELETE", f"/cluster/nodes/{node.name}/drain").status == 200


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.short_leases
async def test_a_rolling_restart_fails_no_request_and_loses_no_task(
    cluster: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    urls = [node.url for node in cluster.nodes.values()]
    agent, runs = Agent(urls, slots=8), Counter[str]()

    @agent.task("worked")
    def worked(ctx: Context, data: object) -> None:
        runs[ctx.task_id] += 1

    async with AsyncClient(urls) as client:
        load = Load(client)
        with serving(agent):
            load.beat()
            for node in cluster.nodes.values():
                await asyncio.to_thread(restart, cluster, node)
            rate = await load.end()
            print(f"rolling restart: {len(load.acked)} acknowledged, {rate:.0f}/s, {len(load.errors)} failed requests")
            assert load.errors == []
            expected = {task for task, kind in load.acked if kind == "worked"}
            for task in expected:
                assert (await client.wait(task, timeout_s=60)).succeeded
        assert runs == Counter(expected), "each task must run exactly once"
        for task in [task for task, kind in load.acked if kind == "kept"][::20]:
            assert (await client.get(task)).status == "ready"
