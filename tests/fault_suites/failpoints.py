"""Clusters whose nodes have failpoints, which can be set at startup or at run time (docs/internals/testing.md)."""

import re
import socket
from collections.abc import Mapping
from pathlib import Path

from tests.fault_suites.cluster import PORTS, SuiteCluster
from tests.fault_suites.results import ROOT
from tests.fault_suites.suite import Skip
from tests.support.cluster import Node

BUILD = ROOT / "build" / "failpoints"
NAMES = re.findall(r'"([a-z_]+::[a-z_:]+)"', (ROOT / "rust" / "testing" / "failpoint" / "src" / "names.rs").read_text())
# Exit code of a process that crashed at a failpoint (rust/testing/failpoint).
CRASH_CODE = 86
CRASH = "return(crash)"


def build() -> Path:
    """Returns the directory of the build with failpoints. Raises `Skip` if it has not been built."""
    if not list(BUILD.glob("taskquorum_server/_native*.so")):
        raise Skip(f"no build with failpoints was found in {BUILD}. Run `make build-failpoints`.")
    return BUILD


class FailpointCluster(SuiteCluster):
    """A cluster whose nodes have failpoints.

    `first` maps a node's name to the failpoints (`name=actions;...`) that are set for its first start only.
    """

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        settings: Mapping[str, int] | None = None,
        first: Mapping[str, str] | None = None,
        ports: int = PORTS,
        data: Mapping[str, Path] | None = None,
    ) -> None:
        super().__init__(directory, nodes, {"PYTHONPATH": str(build())}, data, settings, ports)
        for node in self.nodes.values():
            node.environment["TASKQUORUM_FAILPOINTS"] = str(self._socket(node))
        self._first = dict(first or {})

    def _socket(self, node: Node) -> Path:
        return self.directory / f"{node.name}.failpoints"

    def start(self) -> None:
        for node in self.nodes.values():
            self.start_with(node, self._first.pop(node.name, ""))
        self.wait_ready(*self.alive)

    def start_with(self, node: Node, points: str = "") -> None:
        """Starts a node with the given failpoints set, without waiting for it to be ready."""
        self._socket(node).unlink(missing_ok=True)
        node.environment["FAILPOINTS"] = points
        node.start()

    def restart(self, node: Node) -> None:
        self.start_with(node)
        self.wait_back(node)

    def set(self, node: Node, name: str, actions: str) -> None:
        """Sets a failpoint on a running node. Raises RuntimeError if the failpoint does not exist."""
        self._obey(node, f"set {name} {actions}")

    def clear(self, node: Node) -> None:
        """Disables all failpoints of a running node."""
        self._obey(node, "clear")

    def hits(self, node: Node) -> dict[str, int]:
        """Returns how often each failpoint has been hit since the node started."""
        words = self._obey(node, "hits").split()
        return {name: int(count) for name, _, count in (word.rpartition("=") for word in words)}

    def _obey(self, node: Node, command: str) -> str:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(10)
            connection.connect(str(self._socket(node)))
            connection.sendall(command.encode() + b"\n")
            line = connection.makefile().readline().strip()
        kind, _, rest = line.partition(" ")
        if not line and command.startswith("set "):
            node.wait_ended()  # The node hit the new failpoint and exited before it could respond.
        elif kind != "ok":
            raise RuntimeError(f"{node.name} rejected the failpoint command `{command}`: {line or 'no response'}")
        return rest

    def wait_crashed(self, node: Node, timeout_s: float = 20.0) -> None:
        """Waits until the node crashes at a failpoint. Raises RuntimeError if it exits for another reason."""
        code = node.wait_ended(timeout_s)
        if code != CRASH_CODE:
            raise RuntimeError(
                f"{node.name} exited with code {code} instead of crashing at a failpoint. Its log ends with:\n{node.log_tail()}"
            )
