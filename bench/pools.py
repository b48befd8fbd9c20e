"""Measures a pool on a real engine: `python -m bench.pools ray|kubernetes [--tasks N] [--agents N]`.

The program runs three nodes and the engine in a network namespace that has only loopback. It measures the CPU use of an idle pool
and the time until a first task runs. It then fills and empties the pool while the pool process, one job and the leader are
killed. The exit code is 1 if a figure misses its target.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import sys
import time
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from tests.support.cluster import PRODUCT_TIMERS, Cluster, cpu_seconds, disk_directory
from tests.support.pool_trial import PoolTrial, Site
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated

OURS_S_MAX: Final = 1.0
IDLE_PERCENT_MAX: Final = 1.0
IDLE_S: Final = 30.0
CLOCK_ERROR_S: Final = 0.05
"""The start time of a process is known only to a tick of the kernel's clock."""


def open_site(engine: str, directory: Path) -> Any:
    if engine == "ray":
        from tests.support.ray_pool import RaySite

        return RaySite(directory)
    from tests.support.kubernetes_pool import KubernetesSite

    return KubernetesSite(directory)


def log_records(pool: Process) -> list[dict[str, str]]:
    return [json.loads(line) for line in pool.log_tail(1000).splitlines() if line.startswith("{") and line.endswith("}")]


def idle_percent(pool: Process) -> float:
    time.sleep(2)
    before, started = cpu_seconds([pool.pid]), time.monotonic()
    time.sleep(IDLE_S)
    return 100 * (cpu_seconds([pool.pid]) - before) / (time.monotonic() - started)


def first_task(trial: PoolTrial, pool: Process) -> dict[str, float]:
    """Submits one task to an empty pool, and splits the seconds until its function runs."""
    time.sleep(1)
    submitted = time.time()
    trial.client.wait_many(trial.submit(1), timeout_s=120)
    task, process = trial.events("task")[-1], trial.events("process")[-1]
    launched = process["time"] - process["age_s"]
    # An engine can confirm a job after its task has finished, so the log is read only when the job is gone.
    trial.wait_until_empty()
    created = [record for record in log_records(pool) if record["message"].startswith("created the job")]
    sent = [datetime.fromisoformat(record["time"]).timestamp() - float(record["message"].split()[-2]) for record in created]
    requested = next((time_s for time_s in sent if submitted <= time_s <= launched + CLOCK_ERROR_S), None)
    if requested is None:
        raise RuntimeError(f"the pool logged no job between the submit and the agent's start:\n{pool.log_tail()}")
    return {
        "from submit to the first running task": task["time"] - submitted,
        "  ours": requested - submitted + task["time"] - launched,
        "    until the pool asks the engine for a job": requested - submitted,
        "    from the agent's process start to the task": task["time"] - launched,
        "  the engine's": launched - requested,
    }


def measure_start(site: Site, cluster: Cluster, directory: Path, runs: int) -> bool:
    with PoolTrial(site, cluster, directory, "start", maximum=8) as trial:
        trial.gate.touch()
        pool = trial.start_pool()
        trial.wait(lambda: log_records(pool), "the pool runs")
        empty = idle_percent(pool)
        starts = [first_task(trial, pool) for _ in range(runs)]
        trial.change(minimum=1)
        trial.wait(trial.live_agents, "the minimum runs")
        kept = idle_percent(pool)
        pool.stop()
        if trial.start_pool("--stop").wait_ended(180) or site.leftovers("start"):
            raise RuntimeError(f"--stop did not remove the jobs. The logs are in {directory}")
    print(f"{'idle pool without jobs':48} {empty:.2f} % of a core")
    print(f"{'idle pool with a minimum of 1':48} {kept:.2f} % of a core")
    for name in starts[0]:
        seconds = [start[name] for start in starts]
        print(f"{name:48} median {statistics.median(seconds):.2f} s, at most {max(seconds):.2f} s")
    return max(empty, kept) < IDLE_PERCENT_MAX and statistics.median(start["  ours"] for start in starts) <= OURS_S_MAX


def measure_kills(site: Site, cluster: Cluster, directory: Path, tasks: int, agents: int) -> bool:
    with PoolTrial(site, cluster, directory, "kills", maximum=agents) as trial:
        started = time.monotonic()
        outcome = trial.run_with_kills(trial.start_pool(), tasks, step_s=0.1)
        seconds = time.monotonic() - started
    print(f"{'tasks completed exactly once':48} {outcome.completed_once} of {tasks}")
    print(f"{'tasks resumed on another agent':48} {outcome.tasks_resumed}")
    print(f"{'recorded steps repeated':48} {outcome.steps_repeated}")
    print(f"{'most agents at once, with two pool processes':48} {outcome.most_agents} of {agents}")
    print(f"{'jobs left over':48} {len(outcome.jobs_left)}")
    print(f"{'from 0 agents back to 0':48} {seconds:.0f} s")
    return (outcome.completed_once, outcome.steps_repeated, outcome.most_agents, outcome.jobs_left) == (tasks, 0, agents, [])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=("ray", "kubernetes"))
    parser.add_argument("--tasks", type=int, default=200)
    parser.add_argument("--agents", type=int, default=8)
    parser.add_argument("--runs", type=int, default=5, help="number of times that the first task is measured")
    options = parser.parse_args()
    if not is_isolated():
        command = isolated([sys.executable, "-u", "-m", "bench.pools", *sys.argv[1:]])
        os.execvpe(
            command[0], command, {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        )
    directory = disk_directory("taskquorum-pools-")
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster, open_site(options.engine, directory) as site:
        print(f"{options.engine} on {os.cpu_count()} cores, load average {os.getloadavg()[0]:.1f}")
        is_fast = measure_start(site, cluster, directory, max(1, options.runs))
        is_correct = measure_kills(site, cluster, directory, options.tasks, options.agents)
    if is_correct:
        shutil.rmtree(directory)
    else:
        print(f"The logs are in {directory}")
    return int(not (is_fast and is_correct))


if __name__ == "__main__":
    sys.exit(main())
