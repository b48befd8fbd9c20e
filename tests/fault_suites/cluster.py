"""Clusters for suites that kill and restart nodes many times.

The ports are below the kernel's ephemeral range, so that no outgoing connection can take a node's port while the node is down.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.fault_suites.frame_proxy import FrameProxy
from tests.fault_suites.suite import Violation
from tests.support.cluster import PRODUCT_TIMERS, Cluster, Node
from tests.support.ports import free_ports

# The first port to try. Give each suite a different value when several run at the same time.
PORTS = int(os.environ.get("TASKQUORUM_TRUST_PORTS", "25000"))

# Small limits that make a short run cover events that normally take hours: WAL rotation, state flushes, log truncation, and
# sending a snapshot to a node that was down for a while.
BUSY = {
    "flush_log_bytes": 64 << 10,
    "flush_dirty_ms": 300,
    "keep_entries": 100,
    "log_write_buffer_bytes": 1 << 20,
    "state_write_buffers_bytes": 1 << 20,
}


class SuiteCluster(Cluster):
    """A `Cluster` that stores its files in `directory` and does not delete them.

    Args:
        environment: Extra environment variables for every node, such as the PYTHONPATH of a failpoint build.
        data: Maps a node's name to its data directory, for example on a mounted file system.
        settings: Values for the `[node]` table of the configuration file.
        ports: The first port to try.
    """

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        environment: Mapping[str, str] | None = None,
        data: Mapping[str, Path] | None = None,
        settings: Mapping[str, int] | None = None,
        ports: int = PORTS,
        raft_address: Callable[[str, int], str] | None = None,
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        free = free_ports(2 * nodes, preferred=ports)
        super().__init__(nodes, raft_address, keep=True, directory=directory, ports=free, data=data, timers=PRODUCT_TIMERS)
        self.configure("[node]\n" + "".join(f"{name} = {value}\n" for name, value in (settings or {}).items()))
        self.preferred_port = ports + 2 * nodes
        for node in self.nodes.values():
            node.environment.update(environment or {})

    def restart(self, node: Node) -> None:
        """Restarts a dead node and waits until it is ready."""
        node.start()
        self.wait_back(node)

    def wait_back(self, *nodes: Node) -> None:
        """Waits until nodes that were restarted after a fault are ready.

        Raises:
            Violation: A node did not recover. The message contains the end of its log.
        """
        try:
            self.wait_ready(*nodes)
        except (RuntimeError, TimeoutError) as error:
            raise Violation(f"a node did not recover after its restart: {error}") from error


class FrameFaultCluster(SuiteCluster):
    """A cluster whose nodes communicate through a `FrameProxy`. Set `proxy.faults` to inject faults into their frames."""

    def __init__(self, directory: Path, nodes: int, seed: int) -> None:
        self.proxy = FrameProxy(seed)
        super().__init__(directory, nodes, raft_address=lambda _, port: f"127.0.0.1:{self.proxy.front(port)}")

    def stop(self) -> None:
        super().stop()
        self.proxy.close()
