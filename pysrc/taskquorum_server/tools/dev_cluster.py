"""Runs a cluster of real processes on the local machine. `Fleet` starts, supervises and stops them.

`taskquorum dev` supervises a fleet until Ctrl-C, and the demo kills parts of one on purpose. Child processes are stopped by their
process ids, and exit when this process does (process.py). Each child writes to its own log file in the fleet's directory.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp

from taskquorum.cli.output import print_json, say
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.transport import Link
from taskquorum.common.process import child_environment, held_ports
from taskquorum.errors import ConfigError, ServerUnreachableError, TaskquorumError
from taskquorum_server.tools.plural import counted

READY_S = 60.0
"""Timeout for a node to become ready."""
READY_POLL_S = 0.05
AGENT_S = 5.0
"""How long to wait for the first agent after the nodes are ready."""
STOP_S = 10.0
"""How long a child process has to exit after SIGTERM before it is killed."""
RESTART_FIRST_S, RESTART_MAX_S = 0.5, 10.0
"""The pause before restarting a child that exited. It doubles with each consecutive exit, up to the maximum."""
STEADY_S = 30.0
"""A child that ran for this long is considered healthy, so its restart pause is reset."""


_READY = re.compile(rb"^taskquorum \S+ ready .*\braft=127\.0\.0\.1:(\d+)", re.MULTILINE)
"""The line that a node prints once it has found a leader."""


@dataclass(slots=True)
class Child:
    """One supervised child process."""

    name: str
    command: Sequence[str]
    log: Path
    process: asyncio.subprocess.Process | None = None
    started_at: float = 0.0
    deaths: int = 0
    stopped_on_purpose: bool = False
    """True if the process was stopped deliberately, in which case it is not restarted automatically."""

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def start(self) -> None:
        """Starts or restarts the process, and appends its output to its log file."""
        self.stopped_on_purpose = False
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *self.command, stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log, env=child_environment()
            )
        self.started_at = time.monotonic()

    def kill(self, number: int = signal.SIGKILL) -> float:
        """Kills the process without restarting it, and returns the monotonic time at which the signal was sent."""
        assert self.process is not None
        self.stopped_on_purpose = True
        os.kill(self.process.pid, number)
        return time.monotonic()

    async def stop(self) -> None:
        """Sends SIGTERM, followed by SIGKILL if the process does not exit in time."""
        self.stopped_on_purpose = True
        if self.process is None or self.process.returncode is not None:
            return
        with contextlib.suppress(ProcessLookupError):
            self.process.terminate()
        try:
            await asyncio.wait_for(self.process.wait(), STOP_S)
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError):
                self.process.kill()
            await self.process.wait()

    def log_tail(self, lines: int = 12) -> str:
        """Returns the last lines of the process's log, for an error message."""
        with contextlib.suppress(OSError):
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])
        return ""


@dataclass(frozen=True, slots=True)
class AgentSpec:
    """The configuration of an agent process."""

    name: str
    target: str
    capabilities: dict[str, float] = field(default_factory=dict)
    slots: int = 2
    niceness: int = 0
    """The process's nice value. Raising it keeps CPU-bound agents from starving the nodes on the same machine."""


class Fleet:
    """A set of nodes and agents that run as child processes."""

    def __init__(self, directory: Path, *, nodes: int, http_port: int | None = None) -> None:
        """Configures `nodes` nodes with their data and logs under `directory`, without starting them."""
        self.directory = directory
        self._ports = contextlib.ExitStack()
        http_ports = self._ports.enter_context(held_ports(nodes, http_port))
        raft_ports = self._raft_ports(nodes)
        names = [f"node-{number}" for number in range(1, nodes + 1)]
        cluster = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(names, raft_ports, strict=True))
        self.urls = {name: f"http://127.0.0.1:{port}" for name, port in zip(names, http_ports, strict=True)}
        self.nodes: dict[str, Child] = {}
        self.agents: dict[str, Child] = {}
        logs = directory / "logs"
        logs.mkdir(parents=True, exist_ok=True)
        for name, http_port, raft_port in zip(names, http_ports, raft_ports, strict=True):
            flags = ["--node-id", name, "--data-dir", str(directory / name), "--cluster", cluster, "--small"]
            ports = ["--http", f"127.0.0.1:{http_port}", "--raft", f"127.0.0.1:{raft_port}"]
            command = [sys.executable, "-m", "taskquorum", "serve", *flags, *ports]
            self.nodes[name] = Child(name, command, logs / f"{name}.log")

    def _raft_ports(self, nodes: int) -> list[int]:
        """Returns the Raft ports. An existing cluster must reuse its ports, because its members' addresses are stored."""
        ports_file = self.directory / "raft-ports.json"
        ports = json.loads(ports_file.read_text()) if ports_file.exists() else _ports_from_logs(self.directory)
        if not ports:
            ports = self._ports.enter_context(held_ports(nodes, lasting=True))
        elif len(ports) != nodes:
            raise ConfigError(
                f"--nodes: {self.directory} holds a cluster of {len(ports)}. Pass --nodes {len(ports)}, or use another --data-dir"
            )
        elif taken := [port for port in ports if self._ports.enter_context(held_ports(1, port)) != [port]]:
            raise ConfigError(
                f"the cluster in {self.directory} needs the Raft ports {taken}, which are in use. Stop the process that "
                "uses them, or use another --data-dir"
            )
        self.directory.mkdir(parents=True, exist_ok=True)
        ports_file.write_text(json.dumps(ports))
        return [int(port) for port in ports]

    @property
    def servers(self) -> str:
        """The URLs of all nodes, in the format of `--server`."""
        return ",".join(self.urls.values())

    def add_agent(self, spec: AgentSpec) -> Child:
        """Configures an agent without starting it. Agents are spread over the nodes for their first connection."""
        urls = list(self.urls.values())
        first = len(self.agents) % len(urls)
        command = ["nice", "-n", str(spec.niceness)] if spec.niceness and shutil.which("nice") else []
        command += [sys.executable, "-m", "taskquorum", "agent", spec.target, "--id", spec.name]
        command += ["--slots", str(spec.slots), "--server", ",".join(urls[first:] + urls[:first])]
        for dimension, level in spec.capabilities.items():
            command += ["--capability", f"{dimension}={level}"]
        child = Child(spec.name, command, self.directory / "logs" / f"{spec.name}.log")
        self.agents[spec.name] = child
        return child

    async def start_nodes(self, with_agents: bool = False) -> None:
        """Starts the nodes and waits until all are ready. Raises ServerUnreachableError if one exits or times out."""
        for child in self.nodes.values():
            await child.start()
        if with_agents:
            if len(self.nodes) > 1:
                # Wait until the node processes are up before starting the agents. The nodes then sit idle until the first
                # election, so the agents can start without competing with them for the CPU.
                await asyncio.gather(*(self._poll(name, "healthz", READY_S) for name in self.nodes))
            await self.start_agents()
        await asyncio.gather(*(self.ready(name) for name in self.nodes))
        if with_agents and self.agents:
            await self._wait_for_an_agent()

    async def _wait_for_an_agent(self) -> None:
        """Waits briefly for an agent, so that the first task gets no "no agent" warning. A timeout is not an error."""
        with contextlib.suppress(TimeoutError, TaskquorumError):
            async with AsyncClient(self.servers) as client, asyncio.timeout(AGENT_S):
                while True:
                    if any(agent.get("status") == "up" for agent in (await client.agents()).items):
                        return
                    await asyncio.sleep(READY_POLL_S)

    async def start_agents(self) -> None:
        for child in self.agents.values():
            await child.start()

    async def ready(self, name: str, timeout_s: float = READY_S) -> None:
        """Waits for a node's /readyz. Raises ServerUnreachableError if the node exits or the timeout passes."""
        await self._poll(name, "readyz", timeout_s)

    async def _poll(self, name: str, endpoint: str, timeout_s: float) -> None:
        child = self.nodes[name]
        deadline = time.monotonic() + timeout_s
        timeout = aiohttp.ClientTimeout(total=2.0)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while True:
                if not child.running:
                    raise ServerUnreachableError(f"{name} exited; last lines of {child.log}:\n{child.log_tail()}")
                with contextlib.suppress(aiohttp.ClientError, TimeoutError, OSError):
                    async with session.get(f"{self.urls[name]}/api/v1/{endpoint}") as response:
                        if response.status == 200:
                            return
                if time.monotonic() >= deadline:
                    what = f"{name} is not ready after {timeout_s:.0f} s"
                    raise ServerUnreachableError(f"{what}; last lines of {child.log}:\n{child.log_tail()}")
                await asyncio.sleep(READY_POLL_S)

    async def supervise(self) -> None:
        """Restarts every child that exits unexpectedly, until this coroutine is cancelled."""
        await asyncio.gather(*(self._restart_on_exit(child) for child in [*self.nodes.values(), *self.agents.values()]))

    async def _restart_on_exit(self, child: Child) -> None:
        while True:
            assert child.process is not None
            await child.process.wait()
            if child.stopped_on_purpose:
                return
            child.deaths = 1 if time.monotonic() - child.started_at > STEADY_S else child.deaths + 1
            pause_s = min(RESTART_MAX_S, RESTART_FIRST_S * 2 ** min(child.deaths - 1, 10))
            code = child.process.returncode or 0
            cause = f"was killed by signal {-code}" if code < 0 else f"exited with code {code} (see {child.log})"
            say(f"{child.name} {cause}; restarting it in {pause_s:g} s")
            await asyncio.sleep(pause_s)
            await child.start()
            say(f"{child.name} restarted with process id {child.process.pid}")

    async def stop(self) -> None:
        """Stops agents first, so that they can deregister, then the nodes."""
        await asyncio.gather(*(child.stop() for child in self.agents.values()))
        await asyncio.gather(*(child.stop() for child in self.nodes.values()))
        self._ports.close()


def _ports_from_logs(directory: Path) -> list[int]:
    """Reads the Raft ports from the logs of a cluster that an older release created, which did not store them elsewhere.

    Returns an empty list if the directory has no cluster. Raises ConfigError if a log does not contain the port.
    """
    ports = []
    for number in range(1, len(list(directory.glob("node-*"))) + 1):
        log = directory / "logs" / f"node-{number}.log"
        # Use the first ready line in the log. The older release chose new ports on each restart, but the cluster only works with
        # the original ones.
        match = _READY.search(log.read_bytes()) if log.exists() else None
        if match is None:
            raise ConfigError(
                f"--data-dir: the Raft ports of the cluster in {directory} were not saved, so it cannot be restarted. Use "
                "another directory"
            )
        ports.append(int(match[1]))
    return ports


def run_dev(*, nodes: int, agents: int, data_dir: Path | None, http_port: int, json: bool) -> int:
    """Runs a cluster until SIGINT or SIGTERM, and returns the exit code."""
    directory = data_dir or Path(tempfile.mkdtemp(prefix="taskquorum-dev-"))
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        return asyncio.run(_dev(directory, nodes, agents, http_port, json, is_temporary=data_dir is None))
    finally:
        if data_dir is None:
            shutil.rmtree(directory, ignore_errors=True)


async def _dev(directory: Path, nodes: int, agents: int, http_port: int, json: bool, *, is_temporary: bool) -> int:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(signal_number, stop.set)
    fleet = Fleet(directory, nodes=nodes, http_port=http_port)
    for number in range(agents):
        fleet.add_agent(AgentSpec(f"agent-{number + 1}", "taskquorum.demo.basic:agent", {"basic": 1.0}, slots=4))
    _warn_of_taken_ports(fleet, http_port)
    stopping = asyncio.create_task(stop.wait())
    if not json:
        say(f"starting {counted(nodes, 'node')} and {counted(agents, 'agent')}; data and logs in {directory}")
    starting = asyncio.create_task(fleet.start_nodes(with_agents=True))
    try:
        await asyncio.wait({stopping, starting}, return_when=asyncio.FIRST_COMPLETED)
        if stop.is_set():
            return 0
        starting.result()
        _announce(fleet, directory, json, is_temporary=is_temporary)
        supervising = asyncio.create_task(fleet.supervise())
        await stopping
        supervising.cancel()
        return 0
    finally:
        starting.cancel()
        stopping.cancel()
        await fleet.stop()


def _warn_of_taken_ports(fleet: Fleet, http_port: int) -> None:
    """Explains why a node does not listen on the requested port. Port 0 requests any free port."""
    if http_port == 0:
        return
    for wanted, (name, url) in enumerate(fleet.urls.items(), http_port):
        if not url.endswith(f":{wanted}"):
            say(f"warning: port {wanted} is in use, so {name} listens on {url} instead")
    if not fleet.urls["node-1"].endswith(f":{http_port}"):
        say(f"Clients that use port {http_port} will not reach this cluster. Is another `taskquorum dev` running?")
        say(f"Stop it, choose another --http-port, or run: export TASKQUORUM_SERVER={fleet.servers}")


def _announce(fleet: Fleet, directory: Path, json: bool, *, is_temporary: bool) -> None:
    """Prints the cluster's addresses and a command to try."""
    first = Link(fleet.servers).server
    if json:
        print_json({"servers": fleet.urls, "agents": list(fleet.agents), "data_dir": str(directory)})
        return
    lines = [
        f"{counted(len(fleet.nodes), 'node')}: {' '.join(fleet.urls.values())}",
        f"{counted(len(fleet.agents), 'agent')} (task types echo, sleep, sum, fan, plan, fail); data and logs in {directory}",
        f"dashboard: {first}/ui/",
        f"API and documentation: {first}/docs",
        f"""try: echo '{{"task_type":"echo","task_data":{{"hello":1}}}}' | taskquorum submit - --wait --server {first}""",
    ]
    if len(fleet.nodes) > 1:
        lines.append(f"to reach the cluster while any one node is down: export TASKQUORUM_SERVER={fleet.servers}")
    if is_temporary:
        lines.append("Ctrl-C stops everything and deletes the temporary data. To keep your tasks, start with --data-dir DIR.")
    else:
        lines.append("Ctrl-C stops everything. To continue later, start with the same --data-dir.")
    sys.stdout.write("\n".join(lines) + "\n")
    sys.stdout.flush()
