"""One real node for a test, with agents beside it and time that can be skipped.

What always holds: the node listens on loopback alone, takes no setting from the environment, and ends with the block, on Linux
also with a test process that is killed.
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
from typing import Final, Self, cast

from taskquorum.agent.agent import Agent
from taskquorum.agent.steps.plans import new_future
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.sync_client import Client
from taskquorum.client.task import TaskState, WatchEvent
from taskquorum.common.ids import uuid7
from taskquorum.common.process import PARENT_VARIABLE, child_environment
from taskquorum.common.protocol import SETTLED_STATUSES, STATUSES
from taskquorum.common.release import has_server
from taskquorum.errors import ConfigError

TIMEOUT_S: Final = 60.0
"""For a start, a stop or a skip; beyond it TimeoutError."""
SKIP_MAX: Final = timedelta(days=366)
"""At once, as the server has it."""
_MARKER_TTL_MS: Final = 100
"""The least that a lock lasts."""
_CONTAINER_VARIABLES: Final = ("NODE_ID", "CLUSTER_NODES", "CLUSTER_SIZE", "RAFT_PORT")


class LocalCluster:
    """`with LocalCluster() as cluster:` starts an empty cluster of one node in a temporary directory.

    Its calls block, and may be made from async tests too: agents run on threads of their own.
    """

    url: str
    client: Client

    def __init__(self) -> None:
        self._agents: dict[Agent, _RunningAgent] = {}
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        """Raises ConfigError where the server is not installed, RuntimeError with its log if it does not start."""
        if not has_server():
            raise ConfigError(
                "LocalCluster needs the server, and only the client is installed: install the package taskquorum, or test with "
                "TaskEnvironment, which needs none"
            )
        with contextlib.ExitStack() as cleanup:
            node = _Node(Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="taskquorum-test-"))))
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
        """Runs the agent for this cluster, whichever servers it names, until `stop_agent` or the cluster's end. Returns once it
        is registered; raises what keeps it from starting."""
        if agent in self._agents:
            raise RuntimeError(f"the agent {agent.config.id} runs already")
        running = self._agents[agent] = _RunningAgent(agent, self.url)
        try:
            running.registered.result(TIMEOUT_S)
        except BaseException:
            self.stop_agent(agent)
            raise

    def stop_agent(self, agent: Agent) -> None:
        """Interrupts its functions, whose tasks go back to the queue. It can be started again."""
        self._agents.pop(agent).stop()

    def wait_for(self, task_id: str, status: str, *, timeout_s: float = 30.0) -> TaskState:
        """Waits until the task has the status: `delayed` in a sleep or backoff, `waiting` for children, `input_required`. Raises
        AssertionError if it ends or is parked instead, TimeoutError after `timeout_s`."""
        if status not in STATUSES:
            raise ValueError(f"{status!r} is no status: one of {', '.join(STATUSES)}")
        state = self.client.wait(task_id, until=status, timeout_s=timeout_s)
        if state.status != status and state.status in SETTLED_STATUSES:
            raise AssertionError(f"task {task_id} is {state.status}, not {status}" + (f": {state.error}" if state.error else ""))
        return state

    def skip_time(self, duration: float | timedelta) -> None:
        """Moves cluster time forward by so many seconds, and returns when the sleeps, backoffs, timeouts and leases that have run
        out have ended. A sleep that begins later is not shortened: `wait_for(task_id, "delayed")` first. Dates (`deadline`,
        `not_before`, schedules) follow the wall clock. Raises ValueError below 0 and above 366 days."""
        span = duration if isinstance(duration, timedelta) else timedelta(seconds=duration)
        if not timedelta(0) <= span <= SKIP_MAX:
            raise ValueError(f"time is skipped by 0 to {SKIP_MAX.days} days, not by {span}")
        self.client._run(_skip(self.client.aio, -(-span // timedelta(milliseconds=1))))


async def _skip(client: AsyncClient, skip_ms: int) -> None:
    """The leader ends timers in their order, a moment after the skip. A lock that runs out with the skip's end shows when:
    by its event, for a second owner would get it without the leader's help."""
    marker, last_ms = f"taskquorum.testing/{uuid7()}", min(skip_ms, _MARKER_TTL_MS)
    before = await client.link.call("POST", "/cluster/skip-time", json={"skip_ms": skip_ms - last_ms}, safe=False)
    await client.acquire_lock(marker, "skip_time", ttl=_MARKER_TTL_MS / 1000)
    await client.link.call("POST", "/cluster/skip-time", json={"skip_ms": last_ms}, safe=False)
    events = cast("AsyncGenerator[WatchEvent, None]", client.watch(kinds=["lock"], from_revision=before.revision))
    async with asyncio.timeout(TIMEOUT_S), contextlib.aclosing(events):
        async for event in events:
            if (event.id, event.type) == (marker, "expired"):
                return


class _Node:
    """The server's process. A thread of its own starts it and lasts as long: Linux ends it with the thread that started it."""

    def __init__(self, folder: Path) -> None:
        self.url: Future[str] = new_future()
        self._process: Future[subprocess.Popen[bytes]] = new_future()
        self._folder = folder
        self._thread = threading.Thread(target=self._run, name="taskquorum-test-node", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        command = [sys.executable, "-m", "taskquorum", "serve", "--small", "--allow-skip-time", "--json"]
        command += ["--http", "127.0.0.1:0", "--raft", "127.0.0.1:0", "--data-dir", str(self._folder / "data")]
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
            self.url.set_exception(RuntimeError(f"the node has ended with code {process.returncode}:\n{said}"))

    def kill(self) -> None:
        """Its data is deleted, so nothing needs to be flushed."""
        if self._process.exception(TIMEOUT_S) is None:
            self._process.result().kill()
        self._thread.join(TIMEOUT_S)


class _RunningAgent:
    """An agent on a thread, with another configuration meanwhile."""

    def __init__(self, agent: Agent, url: str) -> None:
        self.registered: Future[None] = new_future()
        self._agent, self._url, self._config = agent, url, agent.config
        self._stop: Future[None] = new_future()
        self._ended: Future[None] = new_future()
        agent.config = replace(agent.config, servers=url, drain_grace_s=0.0, ca=None)
        threading.Thread(target=self._run, name="taskquorum-test-agent", daemon=True).start()

    def stop(self) -> None:
        """Raises what has ended the agent after its start."""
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
