"""Steps, sleeps, awaited children and a budget, while agents and nodes are killed: nothing recorded runs again or is paid twice.

Two agents of the SDK work on trees of tasks (trust/step_worker.py) whose steps call a provider in this process. A run has four
kills (SIGKILL), in an order and at calls drawn from the seed:

- an agent whose call the provider has charged and not answered: that call is lost;
- an agent that has just got its answer, so that the kill races with the step's record;
- the leader, at such a moment too;
- a follower or, with every third seed, all nodes.

The calls pace the kills, not a clock: however slow the machine, each kill meets work. Then every parent must wake and complete,
and trust/step_ledger.py compares results, steps and costs with what the provider saw.
"""

import asyncio
import itertools
import random
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from taskquorum import AsyncClient
from testkit.cluster import Node, until
from testkit.process import Process
from trust import step_worker
from trust.cluster import BUSY, SuiteCluster
from trust.provider import Call, Provider
from trust.step_ledger import PLAIN, Ended, judge
from trust.suite import Counts, RunOne, Suite, Violation
from trust.verify import CONVERGE_S, converged

AGENTS = 2
TREES, DEPTH = 6, 2
# Those with an estimate: the kills come at these, and meet the plain ones that are under way.
CALLS = TREES * sum(not prompt.endswith(PLAIN) for prompt in step_worker.prompts("", DEPTH))
# The provider answers within this time, so that a kill meets calls in every state.
ANSWER_S = 0.03
# From an answer to a kill, at most: about what a record takes.
RECORD_S = 0.01
# For all tasks of a run: many times the leases, elections and starts that its kills cost.
END_S = 120.0
# Neither holds a call back: a call that waits at a kill would be one more in doubt.
BUDGET_TOKENS, CALLS_AT_ONCE = 1_000_000, 1_000


class Agents:
    """The agents of one run; each has a new id, so that none is cordoned."""

    def __init__(self, servers: str, run: str, workdir: Path) -> None:
        self.living: dict[str, Process] = {}
        self._names = (f"{run}-{number}" for number in itertools.count())
        self._arguments = ["--servers", servers, "--run", run, "--provider", str(workdir / "provider")]
        self._workdir = workdir

    def start(self) -> None:
        name = next(self._names)
        command = [sys.executable, "-m", "trust.step_worker", "--id", name, *self._arguments]
        self.living[name] = Process(command, self._workdir / f"{name}.log")
        self.living[name].start()

    def replace(self, name: str) -> None:
        self.living.pop(name).kill()
        self.start()

    def close(self) -> None:
        for process in self.living.values():
            process.kill()


class Kills:
    """Answers the provider's calls, and kills at some of them."""

    def __init__(self, cluster: SuiteCluster, agents: Agents, provider: Provider, seed: int) -> None:
        self.killed = 0
        self._cluster, self._agents, self._provider = cluster, agents, provider
        self._choice = random.Random(seed)
        self._last = self._all_nodes if seed % 3 == 0 else self._follower

    async def run(self) -> None:
        """Until it is cancelled. The work cannot end before the last kill: that needs `CALLS` answers, and fewer are given."""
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
        """The next that has an estimate and a living agent; the others are answered."""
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
        """Kills nodes of a whole cluster, and starts them again; the work goes on while they start."""
        await asyncio.to_thread(self._cluster.wait_back)
        victims = await asyncio.to_thread(choose)
        await self._race(call)
        for node in victims:
            node.kill()
        for node in victims:
            node.start()
        self.killed += len(victims)


async def tree(client: AsyncClient, task_id: str) -> list[Ended]:
    """A task and all that it has called, at every depth."""
    found = [Ended((await client.get(task_id)).raw, await client.steps(task_id))]
    for child_id in [step["child_id"] for step in found[0].steps if "child_id" in step]:
        found += await tree(client, child_id)
    return found


async def wait_ended(client: AsyncClient, tops: Sequence[str], kills: Kills) -> None:
    """Kills until the tasks have ended. Raises [`Violation`] with those that have not."""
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
        raise Violation(f"not within {END_S:g} s: every parent wakes and completes: {left}")


async def record(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """The trees, the kills and the check."""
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
    """One run; afterwards all nodes are back and hold the same."""
    counts = asyncio.run(record(cluster, seed, workdir))
    cluster.wait_back()
    try:
        until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same", CONVERGE_S)
    except TimeoutError as error:
        raise Violation(str(error)) from error
    return counts


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """One cluster for all runs."""
    with SuiteCluster(directory / "cluster", settings=BUSY) as cluster:
        yield lambda seed, workdir: run_one(cluster, seed, workdir)


SUITE = Suite(
    name="steps",
    title="steps, sleeps, awaited children and a budget while agents and nodes are killed",
    full=200,
    cut=1,
    session=session,
)
