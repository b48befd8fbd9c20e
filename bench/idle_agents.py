"""Measures the CPU cost of idle agents: `python -m bench.idle_agents [--agents N] [--protocol polls|stream]`.

Starts three local nodes and spreads N agents without tasks over them, then prints the nodes' CPU usage with and without the
agents. Agents send heartbeats at the interval that each response specifies, which is the only setting that a server can change
for deployed agents. The exit code is 1 if an agent lost its registration.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import time
from typing import Any, Final

import orjson
import uvloop

from bench.cluster import WarmCluster
from bench.processes import cpu_seconds
from tests.support.cluster import Cluster, Node
from tests.support.wire import Connection

SECONDS: Final = 10.0
SETTLE_S: Final = 6.0
"""Time for the effects of the registrations to settle. It is longer than a poll's wait and longer than the lease."""
STARTING: Final = 50
"""Maximum number of agents that register at the same time."""
POLL_WAIT_MS: Final = 5_000
BEAT_TIMEOUT_S: Final = 1.0
LOAD: Final = {"cpu": 0.1, "memory": 0.3, "network": 0.0}


class Agent:
    """An agent without tasks that sends the same requests as the SDK."""

    def __init__(self, name: str, node: Node) -> None:
        self.name = name
        self.node = node
        self.lost = 0
        self.late = 0
        """Number of heartbeats that got no response within the SDK's timeout."""
        self.beats = 0
        self._epoch = 0
        self._heartbeat_ms = 0
        self._connections = [Connection(node.host, node.http_port) for _ in range(2)]

    async def register(self) -> None:
        body = {"id": self.name, "resources": {"slots": 1}, "task_types": ["nothing"], "prefetch": 1}
        status, raw = await self._connections[0].call("POST", "/agents", body)
        while status == 503:  # A leader is being elected.
            await asyncio.sleep(BEAT_TIMEOUT_S)
            status, raw = await self._connections[0].call("POST", "/agents", body)
        if status not in (200, 201):
            raise RuntimeError(f"{status} {raw.decode()}")
        answer: dict[str, Any] = orjson.loads(raw)
        self._epoch, self._heartbeat_ms = answer["agent_epoch"], answer["heartbeat_ms"]

    async def beat(self) -> None:
        """Sends heartbeats until it is cancelled."""
        path = f"/agents/{self.name}/heartbeat"
        while True:
            began = time.monotonic()
            status, raw = await self._connections[0].call("POST", path, {"agent_epoch": self._epoch, "held": [], "load": LOAD})
            self.beats += 1
            self.late += time.monotonic() - began > BEAT_TIMEOUT_S
            if status in (404, 409):
                self.lost += 1
                await self.register()
            elif status == 200:
                self._heartbeat_ms = orjson.loads(raw)["heartbeat_ms"]
            await asyncio.sleep(max(0.0, self._heartbeat_ms / 1000 - (time.monotonic() - began)))

    async def poll(self) -> None:
        """Polls for tasks until it is cancelled."""
        seq = 0
        while True:
            seq += 1
            body = {"agent_epoch": self._epoch, "poll_seq": seq, "held": [], "max": 100, "wait_ms": POLL_WAIT_MS}
            await self._connections[1].call("POST", f"/agents/{self.name}/poll", body)

    async def stream(self) -> None:
        """Keeps an assignment stream open until it is cancelled."""
        seq = 0
        while True:
            seq += 1
            body = orjson.dumps({"agent_epoch": self._epoch, "seq": seq, "held": []})
            reader, writer = await asyncio.open_connection(self.node.host, self.node.http_port)
            head = f"POST /api/v1/agents/{self.name}/stream HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
            writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
            status = await reader.readline()
            if b" 200 " not in status:
                raise RuntimeError(f"the node did not open the stream: {status.decode().strip()}")
            while await reader.readline():
                pass
            writer.close()

    async def run(self, protocol: str, starting: asyncio.Semaphore) -> None:
        """Registers, and then sends heartbeats and waits for tasks until it is cancelled."""
        async with starting:
            await self.register()
        await asyncio.gather(self.beat(), self.stream() if protocol == "stream" else self.poll())

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


async def _idle(cluster: Cluster, count: int, protocol: str, seconds: float) -> tuple[float, list[Agent]]:
    """Runs idle agents, and returns the number of cores that all nodes used together, and the agents."""
    nodes = list(cluster.nodes.values())
    agents = [Agent(f"idle-{number}", nodes[number % len(nodes)]) for number in range(count)]
    starting = asyncio.Semaphore(STARTING)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(agent.run(protocol, starting)) for agent in agents]
        while not all(agent.beats for agent in agents):
            await asyncio.sleep(SETTLE_S)
        before, began = sum(agent.beats for agent in agents), time.monotonic()
        used = _used(cluster)
        await asyncio.sleep(seconds)
        took = time.monotonic() - began
        share = (_used(cluster) - used) / took
        print(f"{(sum(agent.beats for agent in agents) - before) / took:.0f} heartbeats per second", flush=True)
        for task in tasks:
            task.cancel()
    for agent in agents:
        agent.close()
    return share, agents


def _used(cluster: Cluster) -> float:
    return cpu_seconds([node.pid for node in cluster.nodes.values()])


def main() -> int:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    parser = argparse.ArgumentParser(prog="python -m bench.idle_agents", description=__doc__)
    parser.add_argument("--agents", type=int, default=450)
    parser.add_argument(
        "--protocol",
        choices=("polls", "stream"),
        default="polls",
        help="how agents receive tasks (agents of earlier releases poll)",
    )
    parser.add_argument("--seconds", type=float, default=SECONDS)
    chosen = parser.parse_args()
    with WarmCluster(3) as cluster:
        time.sleep(SETTLE_S)
        used = _used(cluster)
        time.sleep(chosen.seconds)
        alone = (_used(cluster) - used) / chosen.seconds
        share, agents = uvloop.run(_idle(cluster, chosen.agents, chosen.protocol, chosen.seconds))
    lost, late = sum(agent.lost for agent in agents), sum(agent.late for agent in agents)
    who = f"{chosen.agents} idle agents ({chosen.protocol})"
    print(f"{who} cost all nodes {share - alone:.3f} of a core, in addition to {alone:.3f} without agents")
    print(f"{lost} registrations lost, {late} heartbeats took longer than {BEAT_TIMEOUT_S:g} s")
    return int(lost > 0)


if __name__ == "__main__":
    raise SystemExit(main())
