"""Upgrades three nodes under load and counts the failures: `python -m tests.compatibility.rolling_upgrade`.

Tasks with two paid steps are submitted at a fixed rate, and run on one agent of each version. The nodes are restarted one by one,
starting with the leader, and then the earlier agent is stopped. The load continues throughout. Run `make earlier` first.
"""

import argparse
import asyncio
import signal
import sys
import time
from collections import Counter
from dataclasses import asdict, dataclass, field
from pathlib import Path

from taskquorum import AsyncClient, NotFoundError, Task, TaskquorumError
from tests.compatibility.versions import (
    CURRENT,
    PATIENT_TIMERS,
    agent_of,
    assert_replicas_agree,
    node_environment_of,
    wait_for_current_machine_version,
)
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.process import Process
from tests.support.waiting import until
from tools.earlier_versions import PREVIOUS

LOAD_S_MAX = 600
FINISH_S = 240
COMPILE_S = 1200


@dataclass
class Counts:
    """The measurements of one rolling upgrade."""

    submitted: int = 0
    submits_per_s: float = 0.0
    slowest_submit_s: float = 0.0
    steps_during_restarts: list[int] = field(default_factory=list)
    """Number of paid calls that started during each node's restart."""
    revoked_attempts: dict[str, int] = field(default_factory=dict)
    """Number of revoked attempts, by reason. A revocation is harmless unless one of the attempt's steps was running."""
    failed: int = 0
    """Number of submits that raised, plus tasks that finished without the expected result."""
    lost: int = 0
    """Number of acknowledged tasks that disappeared or never finished."""
    paid_twice: int = 0
    wasted_by_agent: dict[str, int] = field(default_factory=dict)
    """Number of paid calls that had to be repeated, by the version of the agent that made them."""

    @property
    def is_harmless(self) -> bool:
        return not (self.failed or self.lost or self.paid_twice) and all(self.steps_during_restarts)


class Load:
    """Submits tasks at a fixed rate, without waiting for earlier submits."""

    def __init__(self, client: AsyncClient, counts: Counts) -> None:
        self._client, self._counts = client, counts
        self._ids: dict[int, str] = {}

    async def run(self, rate: int, stop: asyncio.Future[list[tuple[float, float]]]) -> None:
        began = time.monotonic()
        async with asyncio.TaskGroup() as submits:
            for number in range(rate * LOAD_S_MAX):
                await asyncio.sleep(began + number / rate - time.monotonic())
                if stop.done():
                    break
                submits.create_task(self._submit(number))
        self._counts.submitted = len(self._ids)
        self._counts.submits_per_s = round(len(self._ids) / (time.monotonic() - began), 1)

    async def _submit(self, number: int) -> None:
        began = time.monotonic()
        try:
            self._ids[number] = (await self._client.submit(Task("two_steps", number))).id
        except TaskquorumError as error:
            self._counts.failed += 1
            print(f"submit {number} failed: {error}", file=sys.stderr)
        self._counts.slowest_submit_s = max(self._counts.slowest_submit_s, round(time.monotonic() - began, 2))

    async def check_results(self) -> None:
        try:
            await self._client.wait_many(list(self._ids.values()), timeout_s=FINISH_S)
        except (NotFoundError, TimeoutError) as error:
            print(f"not every task has ended: {error}", file=sys.stderr)
        for number, task_id in self._ids.items():
            try:
                task = await self._client.get(task_id)
            except NotFoundError:
                self._counts.lost += 1
                continue
            revoked = self._counts.revoked_attempts
            for event in await self._client.events(task_id) if task["epoch"] > 1 else ():
                if event["type"] == "revoked":
                    revoked[event["reason"]] = revoked.get(event["reason"], 0) + 1
            if task.status not in ("completed", "failed", "cancelled", "parked"):
                self._counts.lost += 1
            elif task.result != [f"{number}-draft", f"{number}-review"]:
                self._counts.failed += 1
                print(f"task {task_id} is {task.status}: {task.error}", file=sys.stderr)


def upgrade_all(cluster: Cluster, earlier_agent: Process, steps_between: int) -> list[tuple[float, float]]:
    """Upgrades each node and then stops the earlier agent. Returns the start and end time of each restart.

    Before each change, it waits until `steps_between` more paid calls have started.
    """

    def wait_for_steps() -> None:
        def count() -> int:
            return (cluster.directory / "bill").read_bytes().count(b"\n")

        wanted = count() + steps_between
        until(lambda: count() >= wanted, "further steps run", 120)

    restarts = []
    waiting = list(cluster.nodes.values())
    while waiting:
        wait_for_steps()
        leader = cluster.leader(60)
        waiting.remove(node := leader if leader in waiting else waiting[0])
        began = time.time()
        node.kill(signal.SIGTERM)
        node.environment = {name: value for name, value in node.environment.items() if name not in node_environment_of(PREVIOUS)}
        cluster.restart(node)
        restarts.append((began, time.time()))
    wait_for_current_machine_version(cluster)
    wait_for_steps()
    earlier_agent.stop()
    wait_for_steps()
    return restarts


async def wait_for_kernels(cluster: Cluster) -> None:
    """Waits until every node has its compiled kernels, so that loading or compiling them does not compete with the load."""
    print("waiting until the nodes have loaded their kernels; this takes minutes if they must compile them", file=sys.stderr)
    for _ in range(COMPILE_S):
        if all(node.has_machine_code() for node in cluster.alive):
            return
        await asyncio.sleep(1)
    raise TimeoutError(f"the kernels were not compiled within {COMPILE_S} s")


async def rolling_upgrade(rate: int, steps_between: int, *, is_small: bool = False, logs: Path | None = None) -> Counts:
    """Runs one upgrade.

    Args:
        is_small: Uses interpreted kernels, and leases that a busy test machine cannot miss, instead of the default settings.
        logs: An empty folder that keeps the nodes' data and logs.
    """
    counts, environment = Counts(), node_environment_of(PREVIOUS)
    cluster = Cluster(3, timers=PATIENT_TIMERS if is_small else PRODUCT_TIMERS, directory=logs, keep=logs is not None)
    for node in cluster.nodes.values():
        node.environment = environment | ({"TASKQUORUM_SMALL": "1"} if is_small else {})
    (bill := cluster.directory / "bill").touch()
    with (
        cluster,
        agent_of(PREVIOUS, "load_worker.py", cluster, "earlier", str(bill)) as earlier_agent,
        agent_of(CURRENT, "load_worker.py", cluster, "current", str(bill)),
    ):
        if not is_small:
            await wait_for_kernels(cluster)
        until(lambda: len(cluster.leader().call("GET", "/agents").body["items"]) == 2, "both agents have registered", 60)
        async with AsyncClient(cluster.servers) as client:
            load = Load(client, counts)
            upgrading = asyncio.ensure_future(asyncio.to_thread(upgrade_all, cluster, earlier_agent, steps_between))
            await load.run(rate, upgrading)
            restarts = await upgrading
            await load.check_results()
        assert_replicas_agree(cluster)
        calls = [line.split() for line in bill.read_text().splitlines()]
    last_call = {name: number for number, (name, _, _) in enumerate(calls)}
    counts.wasted_by_agent = dict(Counter(agent for number, (name, _, agent) in enumerate(calls) if number < last_call[name]))
    counts.paid_twice = len(calls) - len(last_call)
    counts.steps_during_restarts = [sum(began <= float(at) <= ended for _, at, _ in calls) for began, ended in restarts]
    return counts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=200, help="submits per second")
    parser.add_argument("--between-s", type=float, default=5.0, help="seconds of work before, between and after the changes")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps the nodes' data and logs")
    options = parser.parse_args()
    if options.keep is not None:
        options.keep.mkdir()
    counts = asyncio.run(rolling_upgrade(options.rate, round(2 * options.rate * options.between_s), logs=options.keep))
    for name, value in asdict(counts).items():
        print(f"{name.replace('_', ' '):<24}{value}")
    return 0 if counts.is_harmless else 1


if __name__ == "__main__":
    sys.exit(main())
