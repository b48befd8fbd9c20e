"""Starts, kills, restarts and queries real server processes on loopback, for tests and benchmarks.

Data is always stored on a real disk, because fsync on a tmpfs costs nothing and guarantees nothing. Every wait is for a condition
and has a timeout.
"""

import contextlib
import http.client
import json
import os
import shutil
import ssl
import sys
import tempfile
import tomllib
from collections.abc import Callable, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from tests.support.ports import held_ports
from tests.support.process import Process, stop_all
from tests.support.waiting import until

READY_S = 60.0
LONG_LEASE_S = 600
"""A lease that outlasts any test. Pass it to `LocalCluster` too."""
PRODUCT_TIMERS: Mapping[str, int] = {}
"""The product's own leases and election timeouts, for benchmarks, fault suites and tests of an agent's lease."""
QUICK_ELECTIONS: Mapping[str, int] = {"lease_ms": 1000 * LONG_LEASE_S}
"""The product's election timeouts with long leases, for tests that stop a leader."""
LONG_TIMERS: Mapping[str, int] = {**QUICK_ELECTIONS, "election_ticks_min": 300, "election_ticks_max": 350}
"""The default. A stalled machine then loses no agent and keeps its leader, and a test's agents need no heartbeats.

The election timeout is no longer than 3.5 s, because a new cluster of several nodes waits for it once.
"""
PEER_SECRET = "peer-secret-of-the-tests-" + "0" * 16
"""Every node gets it, so that a test needs only a token to turn on access control."""


def is_tmpfs(directory: Path) -> bool:
    """Returns whether a directory is on an in-memory file system (tmpfs or ramfs)."""
    where = directory.resolve()
    best, kind = "", ""
    for line in Path("/proc/mounts").read_text().splitlines() if Path("/proc/mounts").exists() else []:
        point, this = line.split()[1:3]
        if where.is_relative_to(point) and len(point) >= len(best):
            best, kind = point, this
    return kind in ("tmpfs", "ramfs")


def disk_directory(prefix: str) -> Path:
    """Creates a directory in the first of TMPDIR, /var/tmp and build/ that is on a real disk."""
    candidates = [Path(tempfile.gettempdir()), Path("/var/tmp"), Path(__file__).resolve().parents[2] / "build"]
    for base in candidates:
        base.mkdir(parents=True, exist_ok=True)
        if not is_tmpfs(base):
            return Path(tempfile.mkdtemp(prefix=prefix, dir=base))
    raise RuntimeError("all temporary directories are in memory. Set TMPDIR to a directory on a real disk.")


class Answer:
    """The status, headers and body of an HTTP response."""

    def __init__(self, status: int, headers: dict[str, str], raw: bytes) -> None:
        self.status = status
        self.headers = headers
        self.raw = raw

    @property
    def body(self) -> Any:
        return json.loads(self.raw) if self.raw else None


class Node(Process):
    """One `taskquorum serve` process and its files."""

    log: Path

    def __init__(self, name: str, http_port: int, command: list[str], log: Path, host: str = "127.0.0.1") -> None:
        super().__init__(command, log)
        self.name = name
        self.host = host
        self.http_port = http_port
        self.url = f"http://{host}:{http_port}"
        # Bearer token that is sent with every request.
        self.token = ""
        # TLS context for verifying the node. Set it when `url` is changed to https.
        self.tls: ssl.SSLContext | None = None

    def start(self) -> None:
        self.environment = {"TASKQUORUM_PEER_SECRET": PEER_SECRET, **self.environment}
        super().start()

    def call(self, method: str, path: str, body: object = None, timeout_s: float = 10.0, **headers: str) -> Answer:
        """Sends one request below /api/v1 on a new connection. May raise OSError or http.client.HTTPException."""
        raw = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        if raw is not None:
            headers.setdefault("Content-Type", "application/json")
        if self.token:
            headers.setdefault("Authorization", f"Bearer {self.token}")
        if self.tls:
            connection = http.client.HTTPSConnection(self.host, self.http_port, timeout=timeout_s, context=self.tls)
        else:
            connection = http.client.HTTPConnection(self.host, self.http_port, timeout=timeout_s)
        with contextlib.closing(connection):
            connection.request(method, f"/api/v1{path}", raw, {name.replace("_", "-"): value for name, value in headers.items()})
            response = connection.getresponse()
            return Answer(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read())

    def try_call(self, method: str, path: str, body: object = None, timeout_s: float = 2.0, **headers: str) -> Answer | None:
        """Works like `call`, but returns None if no response arrives."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.call(method, path, body, timeout_s, **headers)
        return None

    def has_machine_code(self) -> bool:
        return b"\ntaskquorum_policy_machine_code 1" in self.call("GET", "/metrics").raw

    def ready(self) -> bool:
        if not self.alive:
            raise RuntimeError(
                f"{self.name} has exited with the code {self.wait_ended()}. {self.log} ends with:\n{self.log_tail()}"
            )
        answer = self.try_call("GET", "/readyz")
        return answer is not None and answer.status == 200


class Cluster:
    """A cluster of local nodes. Use it as a context manager.

    Args:
        raft_address: Takes a node's name and real port, and returns the host:port that other nodes connect to, such as a proxy.
        keep: Whether to keep the files after the cluster stops.
        directory: Directory for data and logs. The default is a new temporary directory.
        ports: One HTTP port per node, followed by one Raft port per node. By default, free ports are chosen.
        data: Maps a node's name to its data directory.
        settings: Contents of the nodes' configuration file.
        timers: Values for the `[node]` table. A value in `settings` takes precedence.
    """

    def __init__(
        self,
        nodes: int = 3,
        raft_address: Callable[[str, int], str] | None = None,
        keep: bool = False,
        directory: Path | None = None,
        ports: list[int] | None = None,
        data: Mapping[str, Path] | None = None,
        settings: str = "",
        timers: Mapping[str, int] = LONG_TIMERS,
    ) -> None:
        self.timers = timers
        self.directory = directory or disk_directory("taskquorum-test-")
        self.keep = keep
        names = [f"node-{number}" for number in range(1, nodes + 1)]
        self.data = {name: self.directory / name for name in names} | dict(data or {})
        ports = ports or self.take_ports(2 * nodes)
        raft = dict(zip(names, ports[nodes:], strict=True))
        told = {name: raft_address(name, port) if raft_address else f"127.0.0.1:{port}" for name, port in raft.items()}
        self.nodes: dict[str, Node] = {}
        # The first port to try for nodes that join later. With None, any free port is used.
        self.preferred_port: int | None = None
        # The address on which each node listens for its peers.
        self.raft = {name: f"127.0.0.1:{port}" for name, port in raft.items()}
        # A node's own entry must also be the address that peers connect to, because the founding node stores the list for
        # everyone.
        cluster = ",".join(f"{name}={address}" for name, address in told.items())
        for name, http_port in zip(names, ports[:nodes], strict=True):
            self.nodes[name] = self._node(name, http_port, self.raft[name], cluster)
        if settings or timers:
            self.configure(settings)

    @cached_property
    def _held(self) -> contextlib.ExitStack:
        """Reservations of the nodes' ports. They are empty for a cluster whose nodes run in containers or namespaces."""
        return contextlib.ExitStack()

    def _node(self, name: str, http_port: int, raft: str, cluster: str) -> Node:
        command = [sys.executable, "-m", "taskquorum", "serve", "--node-id", name, "--data-dir", str(self.data[name])]
        command += ["--http", f"127.0.0.1:{http_port}", "--raft", raft, "--cluster", cluster]
        return Node(name, http_port, command, self.directory / f"{name}.log")

    def take_ports(self, count: int, preferred: int | None = None) -> list[int]:
        """Reserves ports until this cluster stops, so that no other cluster takes them while a node is down."""
        return self._held.enter_context(held_ports(count, preferred))

    @property
    def _settings(self) -> Path:
        return self.directory / "node.toml"

    def configure(self, settings: str) -> None:
        """Writes the configuration file of all nodes, including those that join later. Call it before the nodes start."""
        given = tomllib.loads(settings).get("node", {})
        timers = "".join(f"{name} = {value}\n" for name, value in self.timers.items() if name not in given)
        before, _, after = settings.partition("[node]\n")
        self._settings.write_text(f"{before}\n[node]\n{timers}{after}")
        for node in self.nodes.values():
            if str(self._settings) not in node.command:
                node.command += ["--config", str(self._settings)]

    def join(self, name: str, *arguments: str, environment: Mapping[str, str] | None = None) -> Node:
        """Starts a new node with an empty directory. The node waits until it is added to the cluster.

        `arguments` are appended to its command line. By default, it gets the `environment` of the first node.
        """
        http_port, raft_port = self.take_ports(2, self.preferred_port)
        if self.preferred_port is not None:
            self.preferred_port += 2
        self.data[name] = self.directory / name
        self.raft[name] = f"127.0.0.1:{raft_port}"
        known = ",".join(f"{peer}={address}" for peer, address in self.raft.items() if peer in self.nodes or peer == name)
        node = self._node(name, http_port, self.raft[name], known)
        if environment is not None:
            node.environment |= environment
        elif self.nodes:
            node.environment |= next(iter(self.nodes.values())).environment
        if self._settings.exists():
            node.command += ["--config", str(self._settings)]
        node.command += arguments
        self.nodes[name] = node
        node.start()
        return node

    def forget(self, node: Node) -> None:
        """Drops a removed node from `nodes`. Its process must have exited."""
        assert not node.alive
        del self.nodes[node.name]

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        for node in self.nodes.values():
            node.start()
        self.wait_ready()

    def wait_ready(self, *nodes: Node, timeout_s: float = READY_S) -> None:
        for node in nodes or self.nodes.values():
            try:
                until(node.ready, f"{node.name} is ready", timeout_s)
            except TimeoutError as error:
                raise TimeoutError(f"{error}. Its log ends with:\n{node.log_tail()}") from None

    def restart(self, node: Node) -> None:
        """Starts a dead node again with the same flags and waits until it is ready."""
        node.start()
        self.wait_ready(node)

    def kill_all(self) -> None:
        """Sends SIGKILL to all nodes at once, and then waits for them to exit."""
        living = [node.process for node in self.alive if node.process is not None]
        for process in living:
            process.kill()
        for process in living:
            process.wait(30)

    @property
    def servers(self) -> str:
        """The URLs of all nodes, in the format of `--server`."""
        return ",".join(node.url for node in self.nodes.values())

    @property
    def alive(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.alive]

    def leader(self, timeout_s: float = 10.0) -> Node:
        """Waits until a majority of the nodes report the same running leader, and returns it."""
        return until(self.leader_now, "a leader that a majority agrees on", timeout_s)

    def leader_now(self) -> Node | None:
        votes: dict[str, int] = {}
        for node in self.alive:
            answer = node.try_call("GET", "/cluster/status")
            leader = answer.body.get("leader") if answer is not None and answer.status == 200 else None
            if isinstance(leader, dict):
                leader = leader.get("node_id")
            if leader:
                votes[leader] = votes.get(leader, 0) + 1
        for name, count in votes.items():
            if count > len(self.nodes) // 2 and self.nodes[name].alive:
                return self.nodes[name]
        return None

    def follower(self) -> Node:
        leader = self.leader()
        return next(node for node in self.alive if node is not leader)

    def wipe(self, node: Node) -> None:
        """Deletes a dead node's data."""
        assert not node.alive
        shutil.rmtree(self.data[node.name])

    def stop(self) -> None:
        """Stops all nodes with SIGTERM, or SIGKILL after 15 s, and deletes their files unless `keep` is set."""
        stop_all(self.alive, 15.0)
        self._held.close()
        if not self.keep:
            shutil.rmtree(self.directory, ignore_errors=True)


def cpu_seconds(pids: list[int]) -> float:
    """Returns the total user and system CPU seconds that these processes have used."""
    ticks = os.sysconf("SC_CLK_TCK")
    total = 0.0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total += (int(fields[11]) + int(fields[12])) / ticks
    return total
