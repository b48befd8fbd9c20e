"""What only shows over time: nodes and agents that fail again and again, pauses, hours of load.

    python -m bench.endurance NAME[,NAME] [--minutes M]

| name | what happens | mark |
|---|---|---|
| `agents` | real agent processes are killed, 200 in all | their tasks elsewhere within 6 s at p99, none completed twice |
| `chaos` | one of three nodes is always dead, paused or coming back (30 min) | 99.9 % of requests served, none lost or doubled |
| `seven` | two of seven nodes are, the same way (5 min) | the same |
| `pauses` | agents and nodes stand still for 2 s in turn (60 min) | no agent is taken for dead |
| `restart` | a node with a million live tasks is killed and started (2 min) | it is ready again within 10 s |
| `dependents` | a task ends that 100,000 others wait for (1 min) | no submit beside it takes 100 ms |
| `steady` | 70 % of the highest rate (60 min) | p99, memory and disk of the last quarter within 10 % of the second's |
| `idle` | nothing (1 min) | all three nodes together below 5 % of a core |
| `loris` | 2,000 connections send their headers byte by byte (1 min) | p99 of submits below twice that before |

Prints one line a scenario, marks missed as they are. A request is served if some node takes it within 5 s, as the SDK asks them.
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
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np
import orjson
import uvloop

from bench import scenarios
from bench.cluster import WarmCluster
from bench.histogram import Histogram
from bench.load import open_loop, submits
from bench.system import END_S, Figures, doubled, ports_of, workers
from bench.working import Ledger, at_work
from testkit.cluster import (
    Cluster,
    Node,
    cpu_seconds,
    until,
)
from testkit.wire import Pool

SERVED_S = 5.0
RATE = 100.0
"""Submits a second beside faults: the box has room for the restarts."""
KILLS, KILLED_AT_ONCE, HELD_S = 200, 5, 12
PAUSE_S = 2.0
LORIS = 2_000
KEPT_S = 120.0
"""For how long `steady` keeps what has ended: by then it is on disk, where forgetting it costs most."""
WARM_S = KEPT_S + 60.0
"""That cost is part of the highest rate, and a new leader forgets nothing for 30 s."""
PEAK_S = 30.0
CONNECTIONS = 128
"""To each node, for the highest rate too: with few, requests would wait for one of them while tables are merged."""
WATCH_S = 5.0
MILLION = 1_000_000
DEPENDENTS = 100_000


class Agents:
    """Processes of `taskquorum agent`, one slot each."""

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
    """Holders of tasks are killed, five at a time; the task's own timeline tells when another agent got it."""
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
                until(lambda task=task, name=name: held(task) not in (None, name), "the task is elsewhere", 60)
                assigned = [event["at"] for event in _task(cluster, task)["events"] if event["type"] == "assigned"]
                elsewhere.append(np.datetime64(assigned[-1].rstrip("Z")).astype("datetime64[us]").astype(int) / 1e6 - killed)
                fleet.processes.pop(name).wait(30)
                fleet.start()
            submitted += tasks
        twice = 0
        for task in submitted:
            until(lambda task=task: _task(cluster, task)["status"] == "completed", "the task ends", 120)
            twice += sum(event["type"] == "completed" for event in _task(cluster, task)["events"]) != 1
    finally:
        fleet.stop()
    p50, p99 = np.percentile(elsewhere, [50, 99])
    figures = {"kills": len(elsewhere), "p50_s": round(p50, 2), "p99_s": round(p99, 2), "max_s": round(max(elsewhere), 2)}
    return {**figures, "doubled": twice, "met": p99 <= 6 and twice == 0}


async def _trouble(cluster: Cluster, down: int, seconds: float, counted: Counter[str]) -> None:
    """`down` nodes at a time are killed or paused, for two seconds, and the next begin when they are back."""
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
                node.process.wait()
                node.start()
        while not all([await asyncio.to_thread(node.ready) for node in victims]):
            await asyncio.sleep(0.1)


def _not_run(acknowledged: Sequence[str], ledger: Ledger) -> set[str]:
    return set(acknowledged) - {run.task_id for run in ledger.accepted()}


async def chaos(cluster: Cluster, minutes: float, down: int = 1) -> Figures:
    """Submits with ids of their own go on to the next node until one takes them; agents do the work."""
    ledger, counted, acknowledged, failed_at = Ledger(), Counter[str](), [], Counter[int]()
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
        # By id: tasks whose submit was not answered run too.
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
    """Somebody stands still for two seconds, then another. Every agent holds a task, so that a death would show in its epoch."""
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
    """Submits the same task so many times, a thousand in a request."""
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
    """A task ends that many others wait for, while single submits go on beside it."""
    leader = cluster.leader()
    task = leader.call("POST", "/tasks/distributed", {"task_type": "first"}).body["id"]
    await _fill(cluster, {"task_type": "none", "dependencies": [task]}, DEPENDENTS)
    before = await submits(cluster, RATE, minutes * 10)
    async with scenarios.running([scenarios.TurnaroundAgent("first", leader.http_port, 1, lambda _: None, "first")]):
        during = await submits(cluster, RATE, minutes * 30)
    blocked = cluster.leader().call("GET", "/cluster/status").body["tasks"]["blocked"]
    longest_ms = [outcome.summary()["max_ms"] for outcome in (before, during)]
    figures = {"dependents": DEPENDENTS, "longest_ms_before": longest_ms[0], "longest_ms": longest_ms[1], "failed": during.failed}
    return {**figures, "met": longest_ms[1] < 100 and not during.failed and blocked == 0}


async def restart(cluster: Cluster, minutes: float) -> Figures:
    """As long as it takes: a million tasks that nobody takes, then `kill -9` of a follower and of the leader."""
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
    """Resident memory and disk of all nodes, in MB."""
    pages = sum(int(Path(f"/proc/{node.pid}/statm").read_text().split()[1]) for node in cluster.alive)
    used = subprocess.run(["du", "-sm", *map(str, cluster.data.values())], capture_output=True, text=True, check=False).stdout
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6, sum(float(line.split()[0]) for line in used.splitlines())


def _fixed_work() -> float:
    """CPU seconds of a fixed piece of work: the nodes beside it hardly change them, other guests of the same host do."""
    began = time.thread_time()
    sum(number * number % 7 for number in range(100_000))
    return time.thread_time() - began


@dataclass
class Minute:
    """One measured stretch of `steady`: memory and disk are means, for both go up and down with each compaction."""

    latency: Histogram
    failed: int
    memory_mb: float
    disk_mb: float
    fixed_work_s: float

    @classmethod
    async def measure(cls, cluster: Cluster, rate: float, seconds: float, aside: Executor) -> "Minute":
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
    """For how long what has ended is kept."""
    kept = {name: int(1000 * seconds) for name in ("tasks_ms", "keys_ms", "events_ms")}
    told = cluster.leader().call("PUT", "/settings", {"retention": kept})
    assert told.status in (200, 201), told.body


async def steady(cluster: Cluster, minutes: float) -> Figures:
    """Single submits and their work at 70 % of what the box takes of both, while as much is forgotten as ends."""
    _keep(cluster, KEPT_S)
    agents = [scenarios.TurnaroundAgent(f"steady-{at}", port, 500, lambda _: None) for at, port in enumerate(ports_of(cluster))]
    async with scenarios.running(agents):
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
    """What three nodes use of a core without any work."""
    await asyncio.sleep(5)
    pids = [node.pid for node in cluster.alive]
    before = cpu_seconds(pids)
    await asyncio.sleep(minutes * 60)
    percent = 100 * (cpu_seconds(pids) - before) / (minutes * 60)
    return {"percent_of_a_core": round(percent, 2), "met": percent <= 5}


class _Slow(asyncio.Protocol):
    """Tells when the other side has closed."""

    def __init__(self, closed: asyncio.Future[None]) -> None:
        self._closed = closed

    def connection_lost(self, error: Exception | None) -> None:
        self._closed.set_result(None)


async def _slow_headers(port: int) -> None:
    """Connections that never end their headers, spread over the five seconds that a node waits for them. One that it closes is
    opened again."""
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
    """In a process that runs only where a core is idle: who does this elsewhere takes no time from the nodes."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    uvloop.run(_slow_headers(port))


async def loris(cluster: Cluster, minutes: float) -> Figures:
    """All slow connections are at the leader, from a process of their own; the submits go to all nodes."""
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
"""Name → what it does, the number of nodes, and how long it takes unless told."""


def main(told: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", help="which, with commas between")
    parser.add_argument("--minutes", type=float, help="instead of the scenario's own time")
    given = parser.parse_args(told)
    names = given.names.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown: {', '.join(sorted(unknown))}; there are {', '.join(SCENARIOS)}")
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
