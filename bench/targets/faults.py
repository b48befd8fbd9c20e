"""Measures recovery, availability and data loss on three nodes, with real kills and a stalled disk."""

from __future__ import annotations

import shutil
import time
from typing import Final, NamedTuple

import uvloop

from bench import scenarios
from bench.agreement import compare
from bench.cluster import WarmCluster
from bench.endurance import SERVED_S, Agents, submit_during_faults
from bench.targets import table
from bench.targets.table import Chart, Result
from tests.fault_suites.lossy import binary
from tests.fault_suites.slow_disks import lossy_cluster
from tests.fault_suites.work import Work
from tests.support.cluster import Cluster, disk_directory
from tests.support.skip import Skip
from tests.support.waiting import until

TARGETS: Final = (table.RECOVERY, table.AVAILABILITY, table.DURABILITY)
CHAOS_MINUTES: Final = 1.0
LEADER_KILLS: Final = 3
PATIENCE_S: Final = 60.0
"""A recovery that takes longer than this counts as an error."""
STALL_MS: Final = 600_000
"""The disk does not recover while it is measured."""
HELD_S: Final = 3


class Recovery(NamedTuple):
    seconds: float
    completed_tasks: int = 0


def measure() -> list[Result]:
    acknowledged: list[str] = []
    recoveries = {}
    with WarmCluster(3) as cluster:
        served = uvloop.run(submit_during_faults(cluster, CHAOS_MINUTES, 1, acknowledged))
        recoveries["a killed agent"] = _kill_agent(cluster, acknowledged)
        recoveries["a killed leader"] = Recovery(uvloop.run(scenarios.leader_kills(cluster, LEADER_KILLS))["max_s"])
        cluster.kill_all()
        cluster.start()
        stored = compare(cluster.alive, acknowledged)
    omitted = ""
    try:
        recoveries["a stalled disk"] = _stall_disk()
    except Skip as reason:
        omitted = f". A stalled disk was not tested: {reason}"
    seconds = {fault: recovery.seconds for fault, recovery in recoveries.items()}
    times = ", ".join(f"{value:.1f} s after {fault}" for fault, value in seconds.items())
    accepted = served["requests"] - served["failed"]
    faults = f"{served.get('killed', 0)} kills and {served.get('paused', 0)} pauses"
    availability = f"{accepted:,} of {served['requests']:,} submits within {SERVED_S:g} s, during {faults}"
    lost = max(stored.lacking.values(), default=0)
    tasks = stored.tasks + sum(recovery.completed_tasks for recovery in recoveries.values())
    durability = f"{lost} of {tasks:,} acknowledged tasks lost. After a kill of all nodes, {stored}"
    chart = Chart("Recovery: seconds until work continues", seconds)
    return [
        Result(table.RECOVERY, max(seconds.values()), times + omitted, is_partial=bool(omitted), charts=[chart]),
        Result(table.AVAILABILITY, 100 * accepted / served["requests"], availability),
        Result(table.DURABILITY, lost, durability + omitted, has_failed=bool(stored.silent), is_partial=bool(omitted)),
    ]


def _kill_agent(cluster: Cluster, acknowledged: list[str]) -> Recovery:
    """Kills an agent process, and measures the time until another one has its task."""
    agents = Agents(cluster)
    node = cluster.leader()
    task_id = node.call("POST", "/tasks/distributed", {"task_type": "sleep", "task_data": {"seconds": HELD_S}}).body["id"]
    acknowledged.append(task_id)

    def read(field: str) -> str | None:
        value: str | None = node.call("GET", f"/tasks/distributed/{task_id}").body[field]
        return value

    try:
        victim = agents.start()
        until(lambda: read("status") == "running", "the task runs", PATIENCE_S)
        heir = agents.start()
        agents.processes[victim].kill()
        killed_at = time.monotonic()
        until(lambda: read("assigned_agent_id") == heir, "another agent has the task", PATIENCE_S)
        seconds = time.monotonic() - killed_at
        until(lambda: read("status") == "completed", "the task completes", PATIENCE_S)
    finally:
        agents.stop()
    return Recovery(seconds)


def _stall_disk() -> Recovery:
    """Stalls the leader's disk, and measures the time until every agent has completed a task that was submitted since.

    Raises Skip if the machine cannot mount the file system that stalls, and Violation if a task does not complete.
    """
    binary()
    folder = disk_directory("taskquorum-targets-")
    try:
        with lossy_cluster(folder) as (cluster, disks), Work(cluster, "disk", folder, cluster.leader()) as work:
            disks[cluster.leader().name].rule("sync", f"delay={STALL_MS}", "")
            stalled_at = time.monotonic()

            def first_completions() -> dict[str, float]:
                newest_first = reversed(list(work.stream.completions))
                return {one.agent_id: one.at for one in newest_first if one.submitted_at > stalled_at}

            until(lambda: len(first_completions()) == len(cluster.nodes), "every agent works again", PATIENCE_S)
            work.finish()
            return Recovery(max(first_completions().values()) - stalled_at, len(work.stream.completions))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
