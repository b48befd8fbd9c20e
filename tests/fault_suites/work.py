"""Runs tasks on SDK agents during a fault, and checks that the work gets done (invariants.md: work-outlasts-a-sick-node).

One agent starts at each node and knows all addresses. Each agent holds one long step that spans the fault. An SDK client submits
short tasks to the agents in turn and awaits them. Gaps are also measured for each agent, because the other agents would otherwise
hide one that is stuck.

Example:
    with Work(cluster, "r7", workdir, client_starts_at=node) as work:
        began_at = time.monotonic()
        ...  # Inject a fault and heal it.
        work.finish()
        counts = work.judge(began_at, healed_at, gap_s_max=3.0)  # Raises Violation.
"""

import asyncio
import itertools
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from taskquorum import AsyncClient, Client, Task
from taskquorum.errors import TaskquorumError
from tests.fault_suites.suite import Counts, Violation
from tests.fault_suites.work_agent import RELEASE, calls_file
from tests.fault_suites.writers import Writers
from tests.support.cluster import Cluster, Node
from tests.support.process import Process, stop_all
from tests.support.waiting import until

# Interval between two short tasks of one agent.
INTERVAL_S = 0.2
# The stream ends after this many tasks for each agent, even if nothing stops it.
ROUNDS_MAX = 1_500
# Time limit for a task to complete, which is longer than any fault.
TASK_S = 45.0


def servers_from(cluster: Cluster, first: Node) -> str:
    """Returns the URLs of all nodes, rotated so that an SDK starts at `first`."""
    urls = [node.url for node in cluster.nodes.values()]
    start = urls.index(first.url)
    return ",".join(urls[start:] + urls[:start])


def agent_process(servers: str, agent_id: str, folder: Path) -> Process:
    """Returns an agent that has not started yet. It writes its calls and its log to `folder`."""
    command = [sys.executable, "-m", "tests.fault_suites.work_agent"]
    command += ["--servers", servers, "--id", agent_id, "--folder", str(folder)]
    return Process(command, folder / f"{agent_id}.log")


def paid_task(agent_id: str, name: str, is_long: bool = False) -> Task:
    return Task(agent_id, {"name": name, "is_long": is_long})


def calls_of(folder: Path, agent_id: str) -> list[str]:
    """Returns the task's name for each paid call that the agent has started."""
    path = calls_file(folder, agent_id)
    return path.read_text().splitlines() if path.exists() else []


@dataclass(frozen=True)
class Completion:
    """A short task whose result reached the client. Times are monotonic seconds."""

    agent_id: str
    submitted_at: float
    at: float


def longest_gap(completions: Iterable[Completion], began_at: float, ended_at: float) -> tuple[float, float]:
    """Returns the length and the start of the longest time without a completion between the two moments."""
    times = sorted(completion.at for completion in completions if began_at < completion.at < ended_at)
    return max((later - earlier, earlier) for earlier, later in itertools.pairwise([began_at, *times, ended_at]))


class TaskStream(Writers):
    """Submits short tasks at a fixed rate, without waiting for the earlier ones, and records how each one ends."""

    def __init__(self, servers: str, run: str, agent_ids: list[str]) -> None:
        super().__init__(run, "trust-work")
        self.completions: list[Completion] = []
        self.failures: list[str] = []
        # The longest time that this process was not scheduled, which limits the accuracy of all measured times.
        self.stall_s = 0.0
        self._servers = servers
        self._agent_ids = agent_ids
        self._stopping = threading.Event()

    def stop_submitting(self) -> None:
        self._stopping.set()

    def drain(self) -> None:
        """Stops submitting, and waits until every submitted task has completed or failed."""
        self.stop_submitting()
        self._thread.join(2 * TASK_S)
        if self._failure is not None:
            raise self._failure
        if self._thread.is_alive():
            raise Violation(f"the client was still waiting for short tasks after {2 * TASK_S:g} s")

    async def _clients(self) -> None:
        pause_s = INTERVAL_S / len(self._agent_ids)
        async with AsyncClient(self._servers) as client, asyncio.TaskGroup() as group:
            for number, agent_id in itertools.product(range(ROUNDS_MAX), self._agent_ids):
                if self._stopping.is_set():
                    return
                group.create_task(self._run_task(client, agent_id, f"{agent_id}-short-{number}"))
                before = time.monotonic()
                await asyncio.sleep(pause_s)
                self.stall_s = max(self.stall_s, time.monotonic() - before - pause_s)

    async def _run_task(self, client: AsyncClient, agent_id: str, name: str) -> None:
        submitted_at = time.monotonic()
        try:
            state = await client.submit(paid_task(agent_id, name), wait=True, timeout_s=TASK_S)
        except (TaskquorumError, TimeoutError) as error:
            self.failures.append(f"{name}: {error!r}")
            return
        if not state.succeeded:
            self.failures.append(f"{name}: {state.status}, {state.error}")
            return
        self.completions.append(Completion(agent_id, submitted_at, time.monotonic()))


class Work:
    """Runs the agents and the client for the duration of a `with` block. On entry, every agent has completed a task.

    Args:
        run: The prefix of the agents' ids, so that runs can share a cluster.
        folder: Directory for the agents' calls and logs.
        client_starts_at: The first address of the client that submits the short tasks.
    """

    def __init__(self, cluster: Cluster, run: str, folder: Path, client_starts_at: Node) -> None:
        self._cluster = cluster
        self._folder = folder
        self._agents: dict[str, Process] = {}
        for node in cluster.nodes.values():
            agent_id = f"{run}-from-{node.name}"
            self._agents[agent_id] = agent_process(servers_from(cluster, node), agent_id, folder)
        self.stream = TaskStream(servers_from(cluster, client_starts_at), run, list(self._agents))
        self._long_task_ids: list[str] = []
        self._epochs: dict[str, int] = {}

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(stop_all, self._agents.values())
            self._client = stack.enter_context(Client(self._cluster.servers))
            for agent_id, agent in self._agents.items():
                agent.start()
                submitted = self._client.submit(paid_task(agent_id, f"{agent_id}-long", is_long=True))
                self._long_task_ids.append(submitted.id)
            until(lambda: all(calls_of(self._folder, name) for name in self._agents), "every agent is in its long step")
            self._epochs = {agent_id: self._client.agent(agent_id)["agent_epoch"] for agent_id in self._agents}
            stack.enter_context(self.stream)
            until(self._has_every_agent_completed, "every agent has completed a short task")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def _has_every_agent_completed(self) -> bool:
        return {completion.agent_id for completion in list(self.stream.completions)} == set(self._agents)

    def finish(self) -> None:
        """Ends the stream and the long steps, and waits for all tasks. Raises `Violation` if one does not complete."""
        self.stream.drain()
        if self.stream.failures:
            raise Violation(f"{len(self.stream.failures)} short tasks did not complete: {self.stream.failures[:3]}")
        (self._folder / RELEASE).touch()
        try:
            states = self._client.wait_many(self._long_task_ids, timeout_s=TASK_S)
        except TimeoutError as error:
            raise Violation(f"a task whose step spanned the fault did not finish: {error}") from error
        for state in states:
            if not state.succeeded:
                raise Violation(f"the task {state.id}, whose step spanned the fault, is {state.status}: {state.error}")

    def steps_run_twice(self) -> list[str]:
        calls = Counter(name for agent_id in self._agents for name in calls_of(self._folder, agent_id))
        return sorted(name for name, count in calls.items() if count > 1)

    def lost_agents(self) -> list[str]:
        """Returns the agents that have exited, lost a lease or registered again."""
        lost = []
        for agent_id, process in self._agents.items():
            shown = self._client.agent(agent_id)
            has_kept_lease = shown["leases_lost"] == 0 and shown["agent_epoch"] == self._epochs[agent_id]
            if not (process.alive and has_kept_lease):
                lost.append(agent_id)
        return lost

    def judge(self, began_at: float, ended_at: float, gap_s_max: float) -> Counts:
        """Checks the work between the start and the end of a fault, and returns the counts. Call it after `finish`.

        Raises:
            Violation: A step ran twice, an agent was lost, or an agent completed no task for longer than `gap_s_max`. The limit
                is extended by the longest time that the client had to wait for a CPU.
        """
        completions = self.stream.completions
        problems = []
        if repeated := self.steps_run_twice():
            problems.append(f"{len(repeated)} paid steps ran twice: {repeated[:5]}")
        if lost := self.lost_agents():
            problems.append(f"these agents did not keep their leases: {lost}")
        agent_gaps = []
        for agent_id in self._agents:
            own = [completion for completion in completions if completion.agent_id == agent_id]
            gap_s, gap_at = longest_gap(own, began_at, ended_at)
            agent_gaps.append(gap_s)
            if gap_s > gap_s_max + self.stream.stall_s:
                problems.append(
                    f"no task of {agent_id} completed for {gap_s:.2f} s, from {gap_at - began_at:.2f} s into the fault"
                )
        if problems:
            raise Violation("; ".join(problems))
        worst = {
            "task_gap_s_max": longest_gap(completions, began_at, ended_at)[0],
            "agent_gap_s_max": max(agent_gaps),
            "task_s_max": max(completion.at - completion.submitted_at for completion in completions),
        }
        counts = {"tasks": len(completions) + len(self._long_task_ids), "run_again": len(repeated)}
        return counts | {name: round(seconds, 3) for name, seconds in worst.items()}
