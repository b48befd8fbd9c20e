"""Defines `LocalCluster`, a real single-node cluster for tests, with in-process agents and a clock that can be moved forward.

The node listens only on loopback and ignores settings in the environment. It is stopped when the `with` block exits. On Linux, it
is also stopped if the test process is killed.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import subprocess
import sys
import tempfile
import threading
from collections.abc import AsyncGenerator
from concurrent.futures import Future
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self, cast

from taskquorum.agent.agent import Agent
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.sync_client import Client
from taskquorum.client.task import TaskState, WatchEvent
from taskquorum.common.ids import uuid7
from taskquorum.common.process import PARENT_VARIABLE, child_environment
from taskquorum.common.protocol import SETTLED_STATUSES, STATUSES
from taskquorum.common.release import has_server
from taskquorum.errors import ConfigError

TIMEOUT_S: Final = 60.0
"""Timeout in seconds for starting, stopping and skipping time. Exceeding it raises TimeoutError."""
SKIP_MAX: Final = timedelta(days=366)
"""The most time that the server allows to be skipped in one request."""
LEASE_S_MIN: Final = 2
LEASE_S_MAX: Final = 86_400
_MARKER_TTL_MS: Final = 100
"""The shortest TTL that the server allows for a lock."""
_CONTAINER_VARIABLES: Final = ("NODE_ID", "CLUSTER_NODES", "CLUSTER_SIZE", "RAFT_PORT")


class LocalCluster:
    """A real single-node cluster for integration tests. It starts empty and keeps its data in a temporary directory.

    Its methods block, but they can also be called from async tests, because agents run in their own threads.

    Example:
        ```python
        with LocalCluster() as cluster:
            cluster.start_agent(agent)
            task = cluster.client.submit(Task("greet", {"name": "Ada"}))
            cluster.wait_for(task.id, "completed")
        ```

    Args:
        lease_s: The time after which a silent agent is lost and its tasks run again, in seconds. The default is the server's 4
            seconds. With a longer lease, a task keeps its agent on a slow machine or at a breakpoint.

    Attributes:
        url: The URL of the node.
        client: A client that is connected to the node.
    """

    url: str
    client: Client

    def __init__(self, *, lease_s: float | None = None) -> None:
        if lease_s is not None and not LEASE_S_MIN <= lease_s <= LEASE_S_MAX:
            raise ValueError(f"lease_s must be between {LEASE_S_MIN} and {LEASE_S_MAX} seconds, got {lease_s!r}")
        self._settings = "" if lease_s is None else f"[node]\nlease_ms = {round(lease_s * 1000)}\n"
        self._agents: dict[Agent, _RunningAgent] = {}
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Starts the node.

        Raises:
            ConfigError: The server is not installed.
            RuntimeError: The node failed to start. The message contains its log.
        """
        if not has_server():
            raise ConfigError(
                "LocalCluster needs the server, but only the client is installed. Install the taskquorum package, or use "
                "TaskEnvironment, which does not need a server."
            )
        with contextlib.ExitStack() as cleanup:
            node = _Node(Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="taskquorum-test-"))), self._settings)
            cleanup.callback(node.kill)
            self.url = node.url.result(TIMEOUT_S)
            self.client = cleanup.enter_context(Client(self.url))
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        for agent in self._agents:
            self._cleanup.callback(self.stop_agent, agent)
        self._cleanup.close()

    def start_agent(self, agent: Agent) -> None:
        """Starts an agent in a background thread, and returns once it has registered.

        The agent connects to this cluster regardless of its `servers` setting. It runs until `stop_agent` is called or the
        cluster stops.

        Args:
            agent: The agent to start.

        Raises:
            RuntimeError: The agent is already running.
            Exception: The error that prevented the agent from starting.
        """
        if agent in self._agents:
            raise RuntimeError(f"the agent {agent.config.id} is already running. Call stop_agent before starting it again.")
        running = self._agents[agent] = _RunningAgent(agent, self.url)
        try:
            running.registered.result(TIMEOUT_S)
        except BaseException:
            self.stop_agent(agent)
            raise

    def stop_agent(self, agent: Agent) -> None:
        """Stops an agent immediately. Its running tasks are interrupted and go back to the queue.

        Args:
            agent: An agent that was started with `start_agent`. It can be started again later.
        """
        self._agents.pop(agent).stop()

    def wait_for(self, task_id: str, status: str, *, timeout_s: float = 30.0) -> TaskState:
        """Waits until a task has the given status.

        Args:
            task_id: The id of the task.
            status: The status to wait for. A task is `delayed` during a sleep or a retry backoff, `waiting` while its child tasks
                run, and `input_required` while it waits for an answer.
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            The state of the task.

        Raises:
            AssertionError: The task finished with another status or was parked.
            TimeoutError: The task did not reach the status within `timeout_s`.
            ValueError: `status` is not a task status.
        """
        if status not in STATUSES:
            raise ValueError(f"status must be one of {', '.join(STATUSES)}, got {status!r}")
        state = self.client.wait(task_id, until=status, timeout_s=timeout_s)
        if state.status != status and state.status in SETTLED_STATUSES:
            raise AssertionError(
                f"expected task {task_id} to become {status}, but it is {state.status}"
                + (f": {state.error}" if state.error else "")
            )
        return state

    def skip_time(self, duration: float | timedelta) -> None:
        """Moves the cluster's clock forward, and returns once all sleeps, backoffs, timeouts and leases that became due have
        expired.

        A sleep that starts later is not shortened, so call `wait_for(task_id, "delayed")` first. Calendar times (`deadline`,
        `not_before` and schedules) follow the wall clock and are not affected.

        Args:
            duration: The time to skip, in seconds or as a `timedelta`.

        Raises:
            ValueError: `duration` is negative or longer than 366 days.
        """
        span = duration if isinstance(duration, timedelta) else timedelta(seconds=duration)
        if not timedelta(0) <= span <= SKIP_MAX:
            raise ValueError(f"the time to skip must be between 0 and {SKIP_MAX.days} days, got {span}")
        self.client._run(_skip(self.client.aio, -(-span // timedelta(milliseconds=1))))


async def _skip(client: AsyncClient, skip_ms: int) -> None:
    """Skips time, and waits until the leader has processed the timers that became due.

    The leader processes timers in order, shortly after the skip. A marker lock that expires at the very end of the skip shows
    when it is done. The code waits for the lock's `expired` event, because acquiring the lock again would succeed even before the
    leader had processed it.
    """
    marker = f"taskquorum.testing/{uuid7()}"
    last_ms = min(skip_ms, _MARKER_TTL_MS)
    before = await client.link.call("POST", "/cluster/skip-time", json={"skip_ms": skip_ms - last_ms}, safe=False)
    await client.acquire_lock(marker, "skip_time", ttl=_MARKER_TTL_MS / 1000)
    await client.link.call("POST", "/cluster/skip-time", json={"skip_ms": last_ms}, safe=False)
    events = cast("AsyncGenerator[WatchEvent]", client.watch(kinds=["lock"], from_revision=before.revision))
    async with asyncio.timeout(TIMEOUT_S), contextlib.aclosing(events):
        async for event in events:
            if (event.id, event.type) == (marker, "expired"):
                return


def _new_future() -> Future[Any]:
    """Returns a future that a cancelled waiter cannot cancel."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


class _Node:
    """The server process. A dedicated thread starts it and stays alive, because Linux kills it when that thread exits."""

    def __init__(self, folder: Path, settings: str) -> None:
        (folder / "node.toml").write_text(settings)
        self.url: Future[str] = _new_future()
        self._process: Future[subprocess.Popen[bytes]] = _new_future()
        self._folder = folder
        self._thread = threading.Thread(target=self._run, name="taskquorum-test-node", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        command = [sys.executable, "-m", "taskquorum", "serve", "--small", "--allow-skip-time", "--json"]
        command += ["--http", "127.0.0.1:0", "--raft", "127.0.0.1:0", "--data-dir", str(self._folder / "data")]
        command += ["--config", str(self._folder / "node.toml")]
        environment = {
            name: value
            for name, value in child_environment().items()
            if name == PARENT_VARIABLE or not (name.startswith("TASKQUORUM_") or name in _CONTAINER_VARIABLES)
        }
        log = self._folder / "log"
        try:
            with log.open("wb") as errors:
                process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, env=environment
                )
        except OSError as error:
            self._process.set_exception(error)
            self.url.set_exception(error)
            return
        self._process.set_result(process)
        with process:
            for line in process.stdout or ():
                if line.startswith(b'{"ready"') and not self.url.done():
                    self.url.set_result(f"http://{json.loads(line)['http']}")
        if not self.url.done():
            said = log.read_text(errors="replace")[-4_000:]
            self.url.set_exception(
                RuntimeError(
                    f"the test cluster's node exited with code {process.returncode} before it was ready. Check its log for the "
                    f"cause:\n{said}"
                )
            )

    def kill(self) -> None:
        """Kills the node. A graceful shutdown is unnecessary, because its data is about to be deleted."""
        if self._process.exception(TIMEOUT_S) is None:
            self._process.result().kill()
        self._thread.join(TIMEOUT_S)


class _RunningAgent:
    """Runs an agent in a thread, with its configuration temporarily pointed at the test cluster."""

    def __init__(self, agent: Agent, url: str) -> None:
        self.registered: Future[None] = _new_future()
        self._agent = agent
        self._url = url
        self._config = agent.config
        self._stop: Future[None] = _new_future()
        self._ended: Future[None] = _new_future()
        agent.config = replace(agent.config, servers=url, drain_grace_s=0.0, ca=None)
        threading.Thread(target=self._run, name="taskquorum-test-agent", daemon=True).start()

    def stop(self) -> None:
        """Stops the agent and restores its configuration. Raises the agent's error if it failed after starting."""
        self._stop.set_result(None)
        try:
            self._ended.result(TIMEOUT_S)
        finally:
            self._agent.config = self._config

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as error:  # noqa: BLE001 — the test's thread gets it.
            (self._ended if self.registered.done() else self.registered).set_exception(error)
        if not self._ended.done():
            self._ended.set_result(None)

    async def _serve(self) -> None:
        stop = asyncio.Event()
        asyncio.wrap_future(self._stop).add_done_callback(lambda _: stop.set())
        async with AsyncClient(self._url) as client:
            watching = asyncio.create_task(self._await_registration(client, (await client.agents()).revision))
            try:
                await self._agent.serve(stop)
            finally:
                watching.cancel()

    async def _await_registration(self, client: AsyncClient, after: int) -> None:
        async for event in client.watch(kinds=["agent"], from_revision=after + 1):
            if event.id == self._agent.config.id and not self.registered.done():
                self.registered.set_result(None)
