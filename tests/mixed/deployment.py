"""Runs three nodes on disks that can stall, and three agents. It notes their crashes and the nodes' peak memory."""

import contextlib
import re
import sys
from pathlib import Path

from tests.fault_suites.lossy import LossyDisk
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.process import Process, stop_all

MEMORY_BYTES = 208 << 20
NODES = ("node-1", "node-2", "node-3")


class Deployment:
    def __init__(self, cluster, disks, world):
        self.cluster = cluster
        self.disks = disks
        self.world = world
        self.agents = {f"agent-{number}": self._agent(number, node) for number, node in enumerate(NODES, 1)}
        self.peak_bytes = dict.fromkeys(NODES, 0)

    @property
    def processes(self):
        return self.cluster.nodes | self.agents

    def _agent(self, number, node_id):
        agent_id = f"agent-{number}"
        nearest_first = sorted(self.cluster.nodes.values(), key=lambda node: node.name != node_id)
        servers = ",".join(node.url for node in nearest_first)
        slowness = 2 * number - 1
        arguments = [servers, agent_id, node_id, str(slowness), str(self.world.directory)]
        return Process([sys.executable, "-m", "tests.mixed.agent", *arguments], self.world.directory / f"{agent_id}.log")

    def inspect(self, name):
        """Notes a crash, and a node's peak memory. Call it before each kill, because the peak is lost with the process."""
        process = self.processes[name]
        if not process.alive:
            self.world.report(f"crash: {name} has exited with the code {process.wait_ended()}: {process.log_tail(5)!r}")
        elif name in NODES:
            peak_kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]
            self.peak_bytes[name] = max(self.peak_bytes[name], int(peak_kib) << 10)

    def metrics(self, name):
        text = self.cluster.nodes[name].call("GET", "/metrics").raw.decode()
        return {metric: float(value) for metric, value in re.findall(r"^taskquorum_(\S+) (\S+)$", text, re.MULTILINE)}


@contextlib.contextmanager
def deployed(world):
    with contextlib.ExitStack() as stack:
        disks = {name: stack.enter_context(LossyDisk(world.directory / f"disk-{name}")) for name in NODES}
        cluster = Cluster(
            directory=world.directory,
            keep=True,
            data={name: disk.root / "data" for name, disk in disks.items()},
            settings=f"memory_bytes = {MEMORY_BYTES}",
            timers=PRODUCT_TIMERS,
        )
        stack.enter_context(cluster)
        deployment = Deployment(cluster, disks, world)
        stack.callback(stop_all, deployment.agents.values())
        for agent in deployment.agents.values():
            agent.start()
        yield deployment
