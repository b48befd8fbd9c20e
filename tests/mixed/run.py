"""Runs one seed: it applies load and faults for a while, waits for the jobs to end, and judges them."""

import contextlib
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from taskquorum import Client
from tests.mixed.deployment import MEMORY_BYTES, deployed
from tests.mixed.faults import Faults
from tests.mixed.interventions import Operator
from tests.mixed.jobs import BUDGET, STOCK
from tests.mixed.judge import Judge
from tests.mixed.load import Load
from tests.mixed.timeline import Timeline
from tests.mixed.world import VIOLATIONS, World
from tests.support.cluster import disk_directory
from tests.support.waiting import until

REQUEST_S = 6
SETTLE_S = 90
"""The time that the jobs may need after the last fault."""
VIOLATIONS_SHOWN = 30


@dataclass(frozen=True)
class Outcome:
    seed: int
    jobs: int
    completed: int
    client_updates: int
    faults: int
    memory_refusals: int
    peak_bytes: int
    duration_s: float
    violations: list[str]
    directory: Path

    def summary(self):
        return (
            f"Seed {self.seed}: {self.jobs} jobs ({self.completed} completed), {self.client_updates} client updates, "
            f"{self.faults} faults, {self.memory_refusals} refusals for memory, "
            f"peak {self.peak_bytes >> 20} of {MEMORY_BYTES >> 20} MiB, "
            f"{len(self.violations)} violations, {self.duration_s:.0f} s"
        )

    def report(self):
        return "\n".join([*self.violations[:VIOLATIONS_SHOWN], f"The logs and the timeline are in {self.directory}."])


def run_seed(seed, seconds):
    """Returns the outcome of `seconds` of faults. The run's files are deleted unless something went wrong."""
    started_at = time.monotonic()
    world = World(disk_directory("taskquorum-mixed-"))
    timeline = Timeline(world)
    is_over = threading.Event()
    with deployed(world) as deployment, Client(deployment.cluster.servers, timeout_s=REQUEST_S) as client:
        load = Load(deployment, client, timeline, is_over)
        operator = Operator(deployment, client, timeline, is_over)
        judge = Judge(deployment, client, load, operator)
        _prepare(deployment, client)
        with _in_threads([load.submit_jobs, load.update_stock, load.fill_memory, operator.intervene], seed, is_over):
            Faults(deployment, client, timeline).inject_for(random.Random(seed), seconds)
        _settle(deployment, operator)
        judged = list(judge.violations())
    outcome = Outcome(
        seed=seed,
        jobs=len(load.accepted_ids),
        completed=judge.completed,
        client_updates=len(load.acknowledged_lines),
        faults=timeline.counts["fault"],
        memory_refusals=timeline.counts["memory_full"],
        peak_bytes=max(deployment.peak_bytes.values()),
        duration_s=time.monotonic() - started_at,
        violations=world.lines(VIOLATIONS) + judged,
        directory=world.directory,
    )
    if not outcome.violations:
        shutil.rmtree(world.directory)
    return outcome


def _prepare(deployment, client):
    client.put_budget(BUDGET, {"money": "100 USD"})
    client.kv_put(STOCK, [])
    until(lambda: len(client.agents().items) == len(deployment.agents), "all agents have registered")
    until(client.task_types, "the task types are published")


@contextlib.contextmanager
def _in_threads(loops, seed, is_over):
    with ThreadPoolExecutor(len(loops)) as pool:
        futures = [pool.submit(loop, random.Random(f"{seed} {loop.__name__}")) for loop in loops]
        try:
            yield
        finally:
            is_over.set()
    for future in futures:
        future.result()


def _settle(deployment, operator):
    deployment.cluster.wait_ready()
    operator.restore_agents()
    # The judge reports the tasks that have not ended.
    with contextlib.suppress(TimeoutError):
        until(operator.attend, "all tasks have ended", SETTLE_S)
