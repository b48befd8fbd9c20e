"""All nodes are restarted one after the other while clients submit and an agent works: nobody notices."""

import asyncio
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent, AsyncClient, Context, Task, TaskquorumError
from testkit.cluster import Cluster, Node, until

pytestmark = pytest.mark.cluster

RATE = 500
"""Submits a second."""
BEAT_S = 0.02
UNDER_WAY_MAX = 1000
"""What a slow machine has not answered yet is not added to: the rate reached is printed."""
WORKED_ONE_IN = 25


class Load:
    """Submits `RATE` tasks a second, whatever the answers take, and keeps what came of them."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.acked: list[tuple[str, str]] = []
        """Id and type."""
        self.errors: list[TaskquorumError] = []
        self._under_way: set[asyncio.Task[None]] = set()
        self._sent = 0
        self._next: asyncio.TimerHandle | None = None
        self.began = time.monotonic()

    def beat(self) -> None:
        loop = asyncio.get_running_loop()
        # By the clock: a beat comes late by what the one before it took.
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
        """Waits for the last answers; submits acknowledged a second."""
        assert self._next is not None
        self._next.cancel()
        rate = len(self.acked) / (time.monotonic() - self.began)
        await asyncio.gather(*self._under_way)
        return rate


def restart(cluster: Cluster, node: Node) -> None:
    """Drain, stop, start, end the drain."""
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
        assert runs == Counter(expected), "each ran once"
        for task in [task for task, kind in load.acked if kind == "kept"][::20]:
            assert (await client.get(task)).status == "ready"
