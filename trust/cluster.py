"""A cluster for suites that break it again and again: in a directory of the run, on ports that no other program is given.

Ports lie below the kernel's own range: while a node is down, no outgoing connection may take the port it comes back to.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

from testkit.cluster import Cluster, Node
from testkit.ports import free_ports
from trust.frame_proxy import FrameProxy
from trust.suite import Violation

# First of the ports that are tried; set it where suites run side by side.
PORTS = int(os.environ.get("TASKQUORUM_TRUST_PORTS", "25000"))

# Small bounds, so that a short run sees what else takes hours: WAL files change, the state is flushed, the log is cut, and a
# node that was away for a while is sent a snapshot.
BUSY = {
    "flush_log_bytes": 64 << 10,
    "flush_dirty_ms": 300,
    "keep_entries": 100,
    "log_write_buffer_bytes": 1 << 20,
    "state_write_buffers_bytes": 1 << 20,
}


class SuiteCluster(Cluster):
    """[`Cluster`] with its files in `directory`, kept by the suite that made it.

    `environment` is given to every node (a failpoint build's PYTHONPATH); `data` maps a node's name to the directory that
    holds its data (a mount); `settings` are those of the table `[node]`; `ports` is the first port to try.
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
        super().__init__(nodes, raft_address, keep=True, directory=directory, ports=free, data=data)
        self.configure("[node]\n" + "".join(f"{name} = {value}\n" for name, value in (settings or {}).items()))
        self.preferred_port = ports + 2 * nodes
        for node in self.nodes.values():
            node.environment.update(environment or {})

    def restart(self, node: Node) -> None:
        """Starts a dead node again and waits until it is back."""
        node.start()
        self.wait_back(node)

    def wait_back(self, *nodes: Node) -> None:
        """`wait_ready` for nodes that were started again after a fault: one that does not come back breaks a promise.

        Raises [`Violation`] with the end of its log.
        """
        try:
            self.wait_ready(*nodes)
        except (RuntimeError, TimeoutError) as error:
            raise Violation(f"a node did not come back: {error}") from error


class FrameFaultCluster(SuiteCluster):
    """Its nodes reach each other through one [`FrameProxy`]: `proxy.faults` says what becomes of their frames."""

    def __init__(self, directory: Path, nodes: int, seed: int) -> None:
        self.proxy = FrameProxy(seed)
        super().__init__(directory, nodes, raft_address=lambda _, port: f"127.0.0.1:{self.proxy.front(port)}")

    def stop(self) -> None:
        super().stop()
        self.proxy.close()
