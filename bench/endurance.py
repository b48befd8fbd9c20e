"""Runs long tests of repeated failures, pauses and sustained load.

    python -m bench.endurance NAME[,NAME] [--minutes M]

| Name | Scenario | Target |
|---|---|---|
| `agents` | 200 real agent processes are killed | tasks are reassigned within 6 s at p99, and none completes twice |
| `chaos` | one of three nodes is always dead, paused or restarting (30 min) | 99.9 % of requests served, none lost or duplicated
|
| `seven` | like `chaos`, with two of seven nodes (5 min) | the same as for `chaos` |
| `pauses` | agents and nodes are paused for 2 s in turn (60 min) | no agent is declared lost |
| `restart` | a node with a million live tasks is killed and restarted (2 min) | the node is ready again within 10 s |
| `dependents` | a task with 100,000 dependents finishes (1 min) | every concurrent submit takes less than 100 ms |
| `steady` | 70 % of the maximum rate (60 min) | p99, memory and disk grow by at most 10 % from the second to the last quarter |
| `idle` | no load (1 min) | all three nodes together use less than 5 % of a core |
| `loris` | 2,000 connections send their headers byte by byte (1 min) | the p99 of submits less than doubles |

Prints one line per scenario, whether or not it met its target. A request counts as served if any node accepts it within 5 s, with
the client failing over between nodes as the SDK does.
"""

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import os
import random
import signal
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass
from statistics import fmean
from typing import Any

import numpy as np
import orjson
import uvloop

from bench import scenarios
from bench.agent import at_work
from bench.cluster import WarmCluster
from bench.histogram import Histogram
from bench.load import TurnaroundAgent, open_loop, submits
from bench.processes import cpu_seconds, memory
from bench.system import END_S, Figures, doubled, ports_of, workers
from bench.working import Ledger
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until
from tests.support.wire import Pool

SERVED_S = 5.0
RATE = 100.0
"""Submits per second during faults. The rate is low enough to leave CPU time for restarts."""
KILLS, KILLED_AT_ONCE, HELD_S = 200, 5, 12
PAUSE_S = 2.0
LORIS = 2_000
KEPT_S = 120.0
"""Retention of finished tasks in `steady`. By then the tasks are on disk, where deleting them is most expensive."""
WARM_S = KEPT_S + 60.0
"""Warm-up time. The maximum rate must include the cost of deletion, which a new leader does not start for 30 s."""
PEAK_S = 30.0
CONNECTIONS = 128
"""Connections per node. With fewer, requests would wait for a free connection while RocksDB compacts."""
WATCH_S = 5.0
MILLION = 1_000_000
DEPENDENTS = 100_000


class Agents:
    """Manages `taskquorum agent` processes with one slot each."""

    def __init__(self, cluster: Cluster) -> None:
        self._servers = cluster.servers
        self._made = 0
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> str:
        self._made += 1
        name = f"agent-{self._made}"
        command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", name, "--slots", "1"]
        self.processes[name] = subprocess.Popen([*command, "--server", self._servers], stderr=subprocess.DEVNULL)
        return name

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(30)


def _task(cluster: Cluster, task: str) -> dict[str, Any]:
    return dict(cluster.leader().call("GET", f"/tasks/distributed/{task}?include=events").body)


def agents(cluster: Cluster, minutes: float) -> Figures:
    """Kills agents that hold tasks, five at a time, and reads from each task's events how soon it was reassigned."""
    fleet, elsewhere, submitted = Agents(cluster), [], []
    node = cluster.leader()

    def held(task: str) -> str | None:
        return node.call("GET", f"/tasks/distributed/{task}").body["assigned_agent_id"]

    try:
        for _ in range(3 * KILLED_AT_ONCE):
            fleet.start()
        while len(elsewhere) < KILLS:
            body = [{"task_type": "sleep", "task_data": {"seconds": HELD_S}} for _ in range(KILLED_AT_ONCE)]
            tasks = [item["id"] for item in node.call("POST", "/tasks/distributed", body).body["items"]]
            holders = [until(lambda task=task: held(task), "the task is assigned", 120) for task in tasks]
            killed = time.time()
            for name in holders:
                fleet.processes[name].kill()
            for task, name in zip(tasks, holders, strict=True):
                until(lambda task=task, name=name: held(task) not in (None, name), "the task is reassigned", 60)
                assigned = [event["at"] for event in _task(cluster, task)["events"] if event["type"] == "assigned"]
                elsewhere.append(np.datetime64(assigned[-1].rstrip("Z")).astype("datetime64[us]").astype(int) / 1e6 - killed)
                fleet.processes.pop(name).wait(30)
                fleet.start()
            submitted += tasks
        twice = 0
        for task in submitted:
            until(lambda task=task: _task(cluster, task)["status"] == "completed", "the task completes", 120)
            twice += sum(event["type"] == "completed" for event in _task(cluster, task)["events"]) != 1
    finally:
        fleet.stop()
    p50, p99 = np.percentile(elsewhere, [50, 99])
    figures = {"kills": len(elsewhere), "p50_s": round(p50, 2), "p99_s": round(p99, 2), "max_s": round(max(elsewhere), 2)}
    return {**figures, "doubled": twice, "met": p99 <= 6 and twice == 0}


async def _trouble(cluster: Cluster, down: int, seconds: float, counted: Counter[str]) -> None:
    """Repeatedly kills or pauses `down` nodes for two seconds, and waits for them to recover before the next round."""
    chance, end = random.Random(1), time.monotonic() + seconds
    while time.monotonic() < end:
        victims = chance.sample(list(cluster.nodes.values()), down)
        paused = [node for node in victims if chance.random() < 0.5]
        for node in victims:
            assert node.process is not None
            node.process.send_signal(signal.SIGSTOP if node in paused else signal.SIGKILL)
            counted["paused" if node in paused else "killed"] += 1
        await asyncio.sleep(PAUSE_S)
        for node in victims:
            if node in paused:
                assert node.process is not None
                node.process.send_signal(signal.SIGCONT)
            else:
                node.process.wait(60)
                node.start()
        while not all([await asyncio.to_thread(node.ready) for node in victims]):
            await asyncio.sleep(0.1)


def _not_run(acknowledged: Sequence[str], ledger: Ledger) -> set[str]:
    return set(acknowledged) - {run.task_id for run in ledger.accepted()}


async def chaos(cluster: Cluster, minutes: float, down: int = 1) -> Figures:
    return await submit_during_faults(cluster, minutes, down, [])


async def submit_during_faults(cluster: Cluster, minutes: float, down: int, acknowledged: list[str]) -> Figures:
    """Submits tasks while nodes fail, and adds the ids of those that were accepted to `acknowledged`.

    Each submit has a client-chosen id and is retried on the next node until it is accepted.
    """
    ledger, counted, failed_at = Ledger(), Counter[str](), Counter[int]()
    pools = [Pool(node.http_port, 16) for node in cluster.nodes.values()]

    async def request(number: int) -> bool:
        body = {"id": str(uuid.uuid4()), "task_type": "work", "task_data": {"seconds": 0.01}}
        end = time.perf_counter() + SERVED_S
        for turn in range(number, number + 1000):
            left = end - time.perf_counter()
            if left <= 0:
                break
            with contextlib.suppress(OSError):
                async with asyncio.timeout(min(left, 1.0)):
                    status, _ = await pools[turn % len(pools)].call("POST", "/tasks/distributed", body)
                if status == 202:
                    acknowledged.append(body["id"])
                    return True
            await asyncio.sleep(0.01)
        failed_at[int(number / RATE)] += 1
        return False

    async with at_work(workers(cluster, ledger, 6, "chaos", 8)):
        trouble = asyncio.create_task(_trouble(cluster, down, minutes * 60, counted))
        outcome = await open_loop(RATE, minutes * 60, request)
        await trouble
        # Compare ids rather than counts, because tasks whose submit got no response may also have run.
        until_s = time.monotonic() + END_S
        while _not_run(acknowledged, ledger) and time.monotonic() < until_s:
            await asyncio.sleep(0.2)
    for pool in pools:
        pool.close()
    lost = len(_not_run(acknowledged, ledger))
    requests = outcome.latency.count + outcome.failed
    served = outcome.latency.count / requests
    return {
        "requests": requests, "failed": outcome.failed, "failed_in_s": failed_at, "served": round(served, 5), **counted,
        "p99_ms": outcome.latency.quantile_ms(0.99), "lost": lost, "doubled": doubled(ledger),
        "met": served >= 0.999 and not lost and not doubled(ledger),
    }  # fmt: skip


def pauses(cluster: Cluster, minutes: float) -> Figures:
    """Pauses random agents and nodes for two seconds each. Every agent holds a task, whose epoch shows if its lease expired."""
    fleet, chance, count = Agents(cluster), random.Random(1), Counter[str]()
    end = time.monotonic() + minutes * 60
    try:
        names = [fleet.start() for _ in range(6)]
        node = cluster.leader()
        seconds = {"seconds": min(minutes * 60 + 300, 3_600)}
        tasks = [node.call("POST", "/tasks/distributed", {"task_type": "sleep", "task_data": seconds}).body["id"] for _ in names]
        for task in tasks:
            until(lambda task=task: _task(cluster, task)["status"] == "running", "the task runs", 60)
        while time.monotonic() < end:
            nodes = [node.process for node in cluster.nodes.values()]
            kind, victims = chance.choice([("agents", list(fleet.processes.values())), ("nodes", nodes)])
            victim = chance.choice(victims)
            assert victim is not None
            victim.send_signal(signal.SIGSTOP)
            time.sleep(PAUSE_S)
            victim.send_signal(signal.SIGCONT)
            count[kind] += 1
            time.sleep(PAUSE_S)
        deaths = sum(_task(cluster, task)["epoch"] - 1 for task in tasks)
        for task in tasks:
            cluster.leader().call("POST", f"/tasks/{task}/cancel", {"mode": "kill"})
    finally:
        fleet.stop()
    return {"paused": dict(count), "false_deaths": deaths, "met": deaths == 0}


async def _fill(cluster: Cluster, task: dict[str, Any], count: int) -> None:
    """Submits `count` copies of a task, in batches of 1,000."""
    pool, numbers = Pool(cluster.leader().http_port, 4), iter(range(count // 1_000))
    body = orjson.dumps([task] * 1_000)

    async def fill() -> None:
        for _ in numbers:
            status, raw = await pool.call("POST", "/tasks/distributed", body)
            while status in (429, 503):
                await asyncio.sleep(0.1)
                status, raw = await pool.call("POST", "/tasks/distributed", body)
            assert status == 202, raw

    await asyncio.gather(*(fill() for _ in range(4)))
    pool.close()


async def dependents(cluster: Cluster, minutes: float) -> Figures:
    """Measures the latency of single submits while a task with many dependents finishes."""
    leader = cluster.leader()
    task = leader.call("POST", "/tasks/distributed", {"task_type": "first"}).body["id"]
    await _fill(cluster, {"task_type": "none", "dependencies": [task]}, DEPENDENTS)
    before = await submits(cluster, RATE, minutes * 10)
    async with at_work([TurnaroundAgent("first", leader.http_port, 1, lambda _: None, "first")]):
        during = await submits(cluster, RATE, minutes * 30)
    blocked = cluster.leader().call("GET", "/cluster/status").body["tasks"]["blocked"]
    longest_ms = [outcome.summary()["max_ms"] for outcome in (before, during)]
    figures = {"dependents": DEPENDENTS, "longest_ms_before": longest_ms[0], "longest_ms": longest_ms[1], "failed": during.failed}
    return {**figures, "met": longest_ms[1] < 100 and not during.failed and blocked == 0}


async def restart(cluster: Cluster, minutes: float) -> Figures:
    """Queues a million tasks, and measures how soon a follower and the leader recover from `kill -9`. Ignores `minutes`."""
    await _fill(cluster, {"task_type": "none"}, MILLION)
    took = {}
    for role, node in (("follower", cluster.follower()), ("leader", cluster.leader())):
        node.kill()
        began = time.monotonic()
        await asyncio.to_thread(cluster.restart, node)
        took[f"{role}_ready_s"] = round(time.monotonic() - began, 2)
    live = cluster.leader().call("GET", "/cluster/status").body["tasks"]["ready"]
    return {"live_tasks": live, **took, "met": max(took.values()) <= 10 and live == MILLION}


def _footprint(cluster: Cluster) -> tuple[float, float]:
    """Returns the total resident memory and disk usage of all nodes, in MB."""
    used = subprocess.run(["du", "-sm", *map(str, cluster.data.values())], capture_output=True, text=True, check=False).stdout
    return memory([node.pid for node in cluster.alive]).rss_mb, sum(float(line.split()[0]) for line in used.splitlines())


def _fixed_work() -> float:
    """Returns the CPU seconds of a fixed computation. This reveals interference from other virtual machines on the host."""
    began = time.thread_time()
    sum(number * number % 7 for number in range(100_000))
    return time.thread_time() - began


@dataclass
class Minute:
    """One measurement interval of `steady`. Memory and disk are averaged, because both fluctuate with each compaction."""

    latency: Histogram
    failed: int
    memory_mb: float
    disk_mb: float
    fixed_work_s: float

    @classmethod
    async def measure(cls, cluster: Cluster, rate: float, seconds: float, aside: Executor) -> Minute:
        seen: list[tuple[float, float, float]] = []

        async def watch() -> None:
            while True:
                took_s = await asyncio.get_running_loop().run_in_executor(aside, _fixed_work)
                seen.append((*await asyncio.to_thread(_footprint, cluster), took_s))
                await asyncio.sleep(WATCH_S)

        watching = asyncio.create_task(watch())
        outcome = await submits(cluster, rate, seconds, CONNECTIONS)
        watching.cancel()
        memory_mb, disk_mb, _ = np.mean(seen, axis=0).tolist()
        return cls(outcome.latency, outcome.failed, memory_mb, disk_mb, np.median(seen, axis=0).tolist()[2])


def _quarter(minutes: Sequence[Minute]) -> Figures:
    latency = Histogram()
    for minute in minutes:
        latency.add(minute.latency)
    return {
        "p99_ms": latency.quantile_ms(0.99),
        "memory_mb": round(fmean(minute.memory_mb for minute in minutes)),
        "disk_mb": round(fmean(minute.disk_mb for minute in minutes)),
        "done": latency.count, "failed": sum(minute.failed for minute in minutes),
    }  # fmt: skip


def _keep(cluster: Cluster, seconds: float) -> None:
    """Sets the retention period for finished tasks, old key values and events."""
    kept = {name: int(1000 * seconds) for name in ("tasks_ms", "keys_ms", "events_ms")}
    told = cluster.leader().call("PUT", "/settings", {"retention": kept})
    assert told.status in (200, 201), told.body


async def steady(cluster: Cluster, minutes: float) -> Figures:
    """Submits and completes tasks at 70 % of the maximum rate, while retention deletes tasks as fast as they finish."""
    _keep(cluster, KEPT_S)
    agents = [TurnaroundAgent(f"steady-{at}", port, 500, lambda _: None) for at, port in enumerate(ports_of(cluster))]
    async with at_work(agents):
        await scenarios.highest_submits(cluster, WARM_S, CONNECTIONS)
        highest = (await scenarios.highest_submits(cluster, PEAK_S, CONNECTIONS))["done_per_s"]
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as aside:
            await asyncio.get_running_loop().run_in_executor(aside, _fixed_work)
            count, rate = max(4, round(minutes)), 0.7 * highest
            measured: list[Minute] = []
            for _ in range(count):
                measured.append(await Minute.measure(cluster, rate, minutes * 60 / count, aside))
                fixed_work = f"fixed work {1000 * measured[-1].fixed_work_s:.1f} ms"
                told = f"{len(measured)} of {count}, {rate:.0f}/s: {_quarter(measured[-1:])}, {fixed_work}"
                print(told, file=sys.stderr, flush=True)
        live = cluster.leader().call("GET", "/cluster/status").body["tasks"]["ready"]
    quarters = [_quarter(measured[count * at // 4 : count * (at + 1) // 4]) for at in range(4)]
    grown = {name: round(quarters[3][name] / quarters[1][name], 3) for name in ("p99_ms", "memory_mb", "disk_mb")}
    return {
        "highest_per_s": highest, "quarters": quarters, "waiting_at_the_end": live, "last / second": grown,
        "p99_ms and fixed work": [(m.latency.quantile_ms(0.99), round(1000 * m.fixed_work_s, 1)) for m in measured],
        "met": max(grown.values()) <= 1.1 and not any(quarter["failed"] for quarter in quarters),
    }  # fmt: skip


async def idle(cluster: Cluster, minutes: float) -> Figures:
    """Measures the CPU usage of three nodes without any load."""
    await asyncio.sleep(5)
    pids = [node.pid for node in cluster.alive]
    before = cpu_seconds(pids)
    await asyncio.sleep(minutes * 60)
    percent = 100 * (cpu_seconds(pids) - before) / (minutes * 60)
    return {"percent_of_a_core": round(percent, 2), "met": percent <= 5}


class _Slow(asyncio.Protocol):
    """Resolves a future when the connection is closed."""

    def __init__(self, closed: asyncio.Future[None]) -> None:
        self._closed = closed

    def connection_lost(self, error: Exception | None) -> None:
        self._closed.set_result(None)


async def _slow_headers(port: int) -> None:
    """Keeps connections open that never finish their headers, and reopens each one when the node closes it.

    Their starts are spread over the node's header timeout of five seconds.
    """
    loop = asyncio.get_running_loop()

    async def one(number: int) -> None:
        await asyncio.sleep(5 * number / LORIS)
        own = (f"127.0.1.{number % 8 + 1}", 0)
        while True:
            closed = loop.create_future()
            transport, _ = await loop.create_connection(lambda closed=closed: _Slow(closed), "127.0.0.1", port, local_addr=own)
            transport.write(b"GET /api/v1/healthz HTTP/1.1\r\nX-Slow: ")
            while not closed.done():
                transport.write(b"x")
                await asyncio.wait([closed], timeout=2)

    await asyncio.gather(*(one(number) for number in range(LORIS)))


def _run_slow_headers(port: int) -> None:
    """Runs the slow clients at idle priority, because remote clients would not take CPU time from the nodes."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    uvloop.run(_slow_headers(port))


async def loris(cluster: Cluster, minutes: float) -> Figures:
    """Measures submits to all nodes while a separate process holds slow connections to the leader."""
    leader = cluster.leader()
    await submits(cluster, RATE, 5)
    before = await submits(cluster, 3 * RATE, minutes * 20)
    slow = multiprocessing.get_context("spawn").Process(target=_run_slow_headers, args=(leader.http_port,))
    slow.start()
    try:
        until(lambda: _open_at(leader) >= LORIS, "the slow connections are open")
        during = await submits(cluster, 3 * RATE, minutes * 20)
        still = _open_at(leader)
    finally:
        slow.terminate()
        slow.join()
    p99 = [outcome.latency.quantile_ms(0.99) or 0.0 for outcome in (before, during)]
    met = p99[1] < 2 * p99[0] and not during.failed and still > LORIS / 2
    return {"p99_ms": p99[0], "p99_ms_beside": p99[1], "failed": during.failed, "connections": still, "met": met}


def _open_at(node: Node) -> int:
    return int(node.call("GET", "/coordination/stats").body["http"]["connections_open"])


Scenario = Callable[[Cluster, float], Figures | Awaitable[Figures]]
SCENARIOS: dict[str, tuple[Scenario, int, float]] = {
    "agents": (agents, 3, 5),
    "chaos": (chaos, 3, 30),
    "seven": (lambda cluster, minutes: chaos(cluster, minutes, 2), 7, 5),
    "pauses": (pauses, 3, 60),
    "restart": (restart, 3, 2),
    "dependents": (dependents, 3, 1),
    "steady": (steady, 3, 60),
    "idle": (idle, 3, 1),
    "loris": (loris, 3, 1),
}
"""Maps each scenario's name to its function, its number of nodes and its default duration in minutes."""


def main(told: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", help="comma-separated names of the scenarios to run")
    parser.add_argument("--minutes", type=float, help="duration of each scenario, overriding its default")
    given = parser.parse_args(told)
    names = given.names.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}. Choose from {', '.join(SCENARIOS)}.")
    met = True
    for name in names:
        scenario, nodes, minutes = SCENARIOS[name]
        with WarmCluster(nodes) as cluster:
            cluster.leader()
            figures = scenario(cluster, given.minutes or minutes)
            if asyncio.iscoroutine(figures):
                figures = uvloop.run(figures)
        met = met and bool(figures["met"])
        print(f"{name}: {json.dumps({'minutes': given.minutes or minutes, **figures})}", flush=True)
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())
