"""Kills agents and nodes while tasks run steps, and checks that no recorded step runs again or is charged twice.

Two SDK agents run trees of tasks (tests/fault_suites/step_worker.py) that sleep, await children and share a budget. Their steps
call a fake provider in this process. Each run sends SIGKILL four times, in random order and at random calls:

- To an agent whose call has been charged but has no response yet. That call is lost.
- To an agent that has just received a response, so that the kill races with recording the step.
- To the leader, also just after a response.
- To a follower, or to all nodes with every third seed.

Calls trigger the kills rather than timers, so every kill interrupts work however slow the machine is. Afterwards every parent
must wake up and complete, and tests/fault_suites/step_ledger.py compares results, steps and costs with the provider's records.
"""

import asyncio
import itertools
import random
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from taskquorum import AsyncClient
from tests.fault_suites import step_worker
from tests.fault_suites.cluster import BUSY, SuiteCluster
from tests.fault_suites.provider import Call, Provider
from tests.fault_suites.step_ledger import PLAIN, Ended, judge
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.fault_suites.verify import CONVERGE_S, converged
from tests.support.cluster import Node
from tests.support.process import Process
from tests.support.waiting import until

AGENTS = 2
TREES, DEPTH = 6, 2
# Number of calls with an estimate in a run. Only these trigger kills, which also interrupt any other calls in progress.
CALLS = TREES * sum(not prompt.endswith(PLAIN) for prompt in step_worker.prompts("", DEPTH))
# Maximum random delay of the provider's responses, so that a kill finds calls in every state.
ANSWER_S = 0.03
# Maximum delay from a response to a kill. Recording a step takes about this long.
RECORD_S = 0.01
# Time limit for all tasks of a run. It is many times the cost of the leases, elections and restarts that the kills cause.
END_S = 120.0
# The budget and quota are large enough never to delay a call. A call that was waiting at a kill would have an uncertain cost.
BUDGET_TOKENS, CALLS_AT_ONCE = 1_000_000, 1_000


class Agents:
    """The agent processes of one run. Each process gets a new agent id, so that no agent is cordoned."""

    def __init__(self, servers: str, run: str, workdir: Path) -> None:
        self.living: dict[str, Process] = {}
        self._names = (f"{run}-{number}" for number in itertools.count())
        self._arguments = ["--servers", servers, "--run", run, "--provider", str(workdir / "provider")]
        self._workdir = workdir

    def start(self) -> None:
        name = next(self._names)
        command = [sys.executable, "-m", "tests.fault_suites.step_worker", "--id", name, *self._arguments]
        self.living[name] = Process(command, self._workdir / f"{name}.log")
        self.living[name].start()

    def replace(self, name: str) -> None:
        self.living.pop(name).kill()
        self.start()

    def close(self) -> None:
        for process in self.living.values():
            process.kill()


class Kills:
    """Responds to the provider's calls, and kills an agent or nodes at some of them."""

    def __init__(self, cluster: SuiteCluster, agents: Agents, provider: Provider, seed: int) -> None:
        self.killed = 0
        self._cluster, self._agents, self._provider = cluster, agents, provider
        self._choice = random.Random(seed)
        self._last = self._all_nodes if seed % 3 == 0 else self._follower

    async def run(self) -> None:
        """Runs until it is cancelled. The tasks cannot finish before the last kill, because they need all `CALLS` responses."""
        kills: list[Callable[[Call], Awaitable[None]]] = [self._agent_in_call, self._agent_at_record, self._leader, self._last]
        self._choice.shuffle(kills)
        moments = sorted(self._choice.sample(range(CALLS), len(kills)))
        for kill, (last, moment) in zip(kills, itertools.pairwise([-1, *moments]), strict=True):
            for _ in range(moment - last - 1):
                self._answer_soon(await self._next_call())
            await kill(await self._next_call())
        while True:
            self._answer_soon(await self._next_call())

    async def _next_call(self) -> Call:
        """Returns the next call that has an estimate and comes from a running agent. Responds to all other calls."""
        while True:
            call = await self._provider.calls.get()
            if call.by.is_estimated and call.agent in self._agents.living:
                return call
            self._answer_soon(call)

    def _answer_soon(self, call: Call) -> None:
        asyncio.get_running_loop().call_later(self._choice.uniform(0, ANSWER_S), call.answer)

    async def _race(self, call: Call) -> None:
        call.answer()
        await asyncio.sleep(self._choice.uniform(0, RECORD_S))

    async def _agent_in_call(self, call: Call) -> None:
        self._agents.replace(call.agent)
        self.killed += 1
        call.answer()

    async def _agent_at_record(self, call: Call) -> None:
        await self._race(call)
        self._agents.replace(call.agent)
        self.killed += 1

    async def _leader(self, call: Call) -> None:
        await self._nodes(call, lambda: [self._cluster.leader(CONVERGE_S)])

    async def _follower(self, call: Call) -> None:
        await self._nodes(call, lambda: [self._cluster.follower()])

    async def _all_nodes(self, call: Call) -> None:
        await self._nodes(call, lambda: self._cluster.alive)

    async def _nodes(self, call: Call, choose: Callable[[], list[Node]]) -> None:
        """Waits until all nodes are up, then kills and restarts the chosen ones. Does not wait for them to be ready again."""
        await asyncio.to_thread(self._cluster.wait_back)
        victims = await asyncio.to_thread(choose)
        await self._race(call)
        for node in victims:
            node.kill()
        for node in victims:
            node.start()
        self.killed += len(victims)


async def tree(client: AsyncClient, task_id: str) -> list[Ended]:
    """Returns a task and all its descendants, each with its steps."""
    found = [Ended((await client.get(task_id)).raw, await client.steps(task_id))]
    for child_id in [step["child_id"] for step in found[0].steps if "child_id" in step]:
        found += await tree(client, child_id)
    return found


async def wait_ended(client: AsyncClient, tops: Sequence[str], kills: Kills) -> None:
    """Runs the kills until the tasks finish. On a timeout, raises `Violation` with the unfinished tasks."""
    killing = asyncio.create_task(kills.run())
    ending = asyncio.gather(*(client.wait(task_id) for task_id in tops))
    try:
        done, _ = await asyncio.wait([killing, ending], timeout=END_S, return_when=asyncio.FIRST_COMPLETED)
    finally:
        killing.cancel()
        ending.cancel()
    for first in done:
        first.result()
    if not done:
        tasks = [ended.task for task_id in tops for ended in await tree(client, task_id)]
        left = {task["id"]: (task["status"], task.get("steps")) for task in tasks if task["status"] != "completed"}
        raise Violation(f"these tasks did not complete within {END_S:g} s: {left}")


async def record(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """Submits the task trees, runs the kills and checks the result."""
    run, provider = f"steps-{seed}", Provider(seed)
    async with provider.serving(workdir / "provider"), AsyncClient(cluster.servers, timeout_s=END_S) as client:
        await client.put_budget(run, {"tokens": BUDGET_TOKENS})
        await client.put_quota(run, concurrency=CALLS_AT_ONCE)
        prompts = {}
        for name in map(str, range(TREES)):
            top = await client.submit(step_worker.task(run, name, DEPTH, budget=run))
            prompts[top.id] = step_worker.prompts(name, DEPTH)
        with closing(Agents(cluster.servers, run, workdir)) as agents:
            for _ in range(AGENTS):
                agents.start()
            kills = Kills(cluster, agents, provider, seed)
            await wait_ended(client, list(prompts), kills)
        tasks = [ended for task_id in prompts for ended in await tree(client, task_id)]
        counts = judge(provider.ledger, tasks, prompts, (await client.budget(run))["units"]["tokens"])
        if running := (await client.quota(run))["running"]:
            raise Violation(f"all tasks have ended, and {running} calls still hold the quota")
    return counts | {"kills": kills.killed}


def run_one(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """Performs one run, and then checks that all nodes are up and have the same state."""
    counts = asyncio.run(record(cluster, seed, workdir))
    cluster.wait_back()
    try:
        until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same entries", CONVERGE_S)
    except TimeoutError as error:
        raise Violation(str(error)) from error
    return counts


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster between all runs."""
    with SuiteCluster(directory / "cluster", settings=BUSY) as cluster:
        yield lambda seed, workdir: run_one(cluster, seed, workdir)


SUITE = Suite(
    name="steps",
    title="steps, sleeps, awaited children and a budget while agents and nodes are killed",
    full=200,
    cut=1,
    session=session,
)
