"""Measures the scheduler on three real nodes: `python -m bench.system [--only NAME,...] [--data DIR]`.

The scenarios replay public traces and workflows with shortened durations, flood the queue from one tenant, replace agents under
load, and kill the leader. Each prints one line, and utilisation is shown next to the offered load. The exit code is 0 even if
targets are missed.
"""

import argparse
import asyncio
import itertools
import json
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import numpy as np
import orjson
import uvloop

from bench import scenarios
from bench.agent import at_work
from bench.cluster import WarmCluster
from bench.harness import commit, machine
from bench.scheduling.azure import read
from bench.working import Ledger, Run, WorkingAgent
from taskquorum.cli.wfformat import read_workflow
from tests.support.cluster import Cluster
from tests.support.wire import Connection, Pool

AGENTS = 50
REPLAY_S = 30.0
"""Approximate duration of a replay."""
MEAN_S = 0.5
"""Mean duration of a replayed task."""
END_S = 120.0
FLOOD_SLOTS, FLOOD_S, FLOOD_WINDOW_S = 32, 30.0, 10.0
FLOOD_READY = 16
"""Number of ready tasks that each tenant other than the flooding one keeps in the queue."""

Figures = dict[str, Any]


def ports_of(cluster: Cluster) -> list[int]:
    """Returns the HTTP ports of the running nodes."""
    return [node.http_port for node in cluster.alive]


def workers(cluster: Cluster, ledger: Ledger, count: int, name: str, slots: int = 1) -> list[WorkingAgent]:
    """Creates agents that are spread over the nodes. Each agent can fail over to any node."""
    ports = ports_of(cluster)
    return [WorkingAgent(f"{name}-{at}", ports[at % 3 :] + ports[: at % 3], ledger, slots) for at in range(count)]


async def ended(cluster: Cluster, ledger: Ledger, count: int, timeout_s: float = END_S) -> bool:
    """Waits until `count` results have been accepted. Returns False on a timeout."""
    until = time.perf_counter() + timeout_s
    while sum(run.accepted for run in ledger.runs) < count:
        if time.perf_counter() > until:
            return False
        await asyncio.sleep(0.05)
    return True


def doubled(ledger: Ledger) -> int:
    """Counts the tasks for which more than one result was accepted."""
    return sum(count > 1 for count in Counter(run.task_id for run in ledger.accepted()).values())


async def replay(cluster: Cluster, data: Path, load: float) -> Figures:
    """Replays the start of the Azure trace on 50 agents with one slot, with times scaled to an offered load of `load`."""
    arrival, service = read(next(iter(sorted((data / "azure_llm").glob("*.csv")))))
    count = int(REPLAY_S * AGENTS * load / MEAN_S)
    arrival, takes = arrival[:count] / 1e6, service[:count] / service[:count].mean() * MEAN_S
    due = (arrival - arrival[0]) / (arrival[-1] - arrival[0]) * takes.sum() / (AGENTS * load)
    ledger, submitted = Ledger(), {}
    pools = [Pool(port, 8) for port in ports_of(cluster)]
    async with at_work(workers(cluster, ledger, AGENTS, f"replay-{load:g}")):
        began = time.perf_counter()

        async def submit(number: int) -> None:
            body = {"task_type": "work", "task_data": {"seconds": float(takes[number])}}
            status, raw = await pools[number % len(pools)].call("POST", "/tasks/distributed", body)
            assert status == 202, raw
            submitted[orjson.loads(raw)["id"]] = time.perf_counter()

        running = []
        for number, at in enumerate(due):
            if (ahead := began + at - time.perf_counter()) > 0:
                await asyncio.sleep(ahead)
            running.append(asyncio.create_task(submit(number)))
        await asyncio.gather(*running)
        until = time.perf_counter()
        whole = await ended(cluster, ledger, len(takes))
    for pool in pools:
        pool.close()
    waits = [max(0.0, run.start - submitted[run.task_id]) for run in ledger.accepted()]
    # Leave out the first second, in which the agents are still filling up.
    since = began + 1.0
    return {
        "tasks": len(takes), "all_ended": whole, "doubled": doubled(ledger), "offered_load": round(load, 3),
        "utilisation": round(ledger.busy_s(since, until) / (AGENTS * (until - since)), 3),
        "utilisation_while_tasks_wait": round(ledger.while_waiting(submitted, AGENTS), 3),
        "mean_wait_per_service": round(float(np.mean(waits)) / MEAN_S, 3),
        "p99_wait_s": round(float(np.percentile(waits, 99)), 3), "refused": ledger.refused,
    }  # fmt: skip


async def workflows(cluster: Cluster, data: Path) -> Figures:
    """Submits all WfInstances workflows of up to 150 tasks at once, scaled so that they keep the agents busy for 30 s."""
    documents = [json.loads(path.read_text()) for path in sorted((data / "wfinstances").glob("*.json"))]
    graphs = [dag for dag in (read_workflow(document, task_type="work") for document in documents) if len(dag.tasks) <= 150]
    # Scale each workflow to the same total work. Otherwise the few workflows that took days would dominate.
    share = REPLAY_S * AGENTS / len(graphs)
    bound = 0.0
    bodies = []
    for dag in graphs:
        factor = share / max(1e-9, sum(task.data["seconds"] for task in dag.tasks))
        for task in dag.tasks:
            task.data = {"seconds": task.data["seconds"] * factor}
            task.expected_ms = round(1000 * task.data["seconds"])
        bound = max(bound, critical_path(dag.to_wire()["tasks"]))
        bodies.append(dag.to_wire())
    count = sum(len(dag.tasks) for dag in graphs)
    ledger = Ledger()
    connection = Connection("127.0.0.1", ports_of(cluster)[0])
    async with at_work(workers(cluster, ledger, AGENTS, "flow")):
        began = time.perf_counter()
        for body in bodies:
            status, raw = await connection.call("POST", "/tasks/distributed", body)
            assert status == 202, raw
        whole = await ended(cluster, ledger, count)
    connection.close()
    makespan = max(run.end for run in ledger.runs) - began
    work = sum(run.end - run.start for run in ledger.accepted())
    return {
        "workflows": len(graphs), "tasks": count, "all_ended": whole, "doubled": doubled(ledger),
        "makespan_s": round(makespan, 2), "bound_s": round(max(bound, work / AGENTS), 2),
        "utilisation": round(work / (AGENTS * makespan), 3),
        "refused": ledger.refused,
    }  # fmt: skip


def critical_path(tasks: list[dict[str, Any]]) -> float:
    """Returns the length of a graph's longest path in seconds. The tasks can be in any order."""
    by_name = {task["name"]: task for task in tasks}
    length: dict[str, float] = {}
    stack = list(by_name)
    while stack:
        task = by_name[stack[-1]]
        left = [name for name in task.get("dependencies", ()) if name not in length]
        if left:
            stack.extend(left)
            continue
        stack.pop()
        before = max((length[name] for name in task.get("dependencies", ())), default=0.0)
        length[task["name"]] = before + task["task_data"]["seconds"]
    return max(length.values())


async def flood(cluster: Cluster) -> Figures:
    """Measures fairness among four equal tenants on 32 slots. One keeps ten times that many tasks ready, the others 16 each."""
    choice = random.Random(1)
    ledger, submitted = Ledger(), {}
    pool = Pool(ports_of(cluster)[0], 16)

    async def submit(tenant: str, count: int) -> None:
        items = [
            {"task_type": "work", "tenant": tenant, "task_data": {"tenant": tenant, "seconds": choice.lognormvariate(-1.6, 1.0)}}
            for _ in range(count)
        ]
        _, raw = await pool.call("POST", "/tasks/distributed", items)
        now = time.perf_counter()
        submitted.update((item["id"], now) for item in orjson.loads(raw)["items"])

    async def keep(tenant: str, ready: int) -> None:
        given = 0
        while True:
            started = sum(run.tenant == tenant for run in ledger.runs)
            if (more := ready - (given - started)) > 0:
                given += more
                await submit(tenant, more)
            await asyncio.sleep(0.02)

    async with at_work(workers(cluster, ledger, FLOOD_SLOTS // 4, "flood", slots=4)):
        began = time.perf_counter()
        feeding = [asyncio.create_task(keep("a", 10 * FLOOD_SLOTS))]
        feeding += [asyncio.create_task(keep(tenant, FLOOD_READY)) for tenant in "bcd"]
        await asyncio.sleep(FLOOD_S)
        for task in feeding:
            task.cancel()
        await asyncio.gather(*feeding, return_exceptions=True)
        until = time.perf_counter()
    pool.close()
    least = 1.0
    for start in np.arange(began + 5.0, until - FLOOD_WINDOW_S, 1.0):
        used = np.array([
            sum(max(0.0, min(r.end, start + FLOOD_WINDOW_S) - max(r.start, start)) for r in ledger.runs if r.tenant == tenant)
            for tenant in "abcd"
        ])  # fmt: skip
        least = min(least, float(used.sum() ** 2 / (4 * (used**2).sum())))
    waits = {
        tenant: max((run.start - submitted[run.task_id] for run in ledger.runs if run.tenant == tenant), default=0.0)
        for tenant in "abcd"
    }
    busy = ledger.busy_s(began + 1, until) / (FLOOD_SLOTS * (until - began - 1))
    return {
        "least_jain": round(least, 3),
        "utilisation": round(busy, 3),
        "longest_wait_s": {t: round(w, 2) for t, w in waits.items()},
    }


async def look_up_results(connection: Connection, runs: list[Run]) -> None:
    """Waits until the runs' tasks have completed, and notes which of the runs supplied the result.

    An agent that is removed while it reports a result never receives the response, although the cluster may accept the result.
    """
    until = time.perf_counter() + END_S
    for run in runs:
        while time.perf_counter() < until:
            _, raw = await connection.call("GET", f"/tasks/distributed/{run.task_id}")
            task = orjson.loads(raw)
            if task["status"] == "completed":
                run.accepted = task["epoch"] == run.epoch
                break
            await asyncio.sleep(0.05)


async def pool_changes(cluster: Cluster) -> Figures:
    """Replaces half of the agents under load, some without deregistering. Every task must complete exactly once."""
    ledger, count = Ledger(), 3000
    agents = workers(cluster, ledger, 40, "pool")
    staying, leaving, vanishing = agents[:20], agents[20:35], agents[35:]
    connection = Connection("127.0.0.1", ports_of(cluster)[0])
    async with at_work(staying):
        going = []
        for agent in itertools.chain(leaving, vanishing):
            await agent.register()
            going.append(asyncio.create_task(agent.run()))
        began = time.perf_counter()
        for _ in range(count // 500):
            items = [{"task_type": "work", "task_data": {"seconds": 0.2 + 0.001 * (at % 200)}} for at in range(500)]
            status, raw = await connection.call("POST", "/tasks/distributed", items)
            assert status == 202, raw
        await asyncio.sleep(5)
        for task in going:
            task.cancel()
        await asyncio.gather(*going, return_exceptions=True)
        await asyncio.gather(*(agent.leave() for agent in leaving))
        for agent in vanishing:
            agent.close()
        departed = {agent.name for agent in itertools.chain(leaving, vanishing)}
        async with at_work(workers(cluster, ledger, 20, "late")):
            await look_up_results(connection, [run for run in ledger.runs if run.agent in departed and not run.accepted])
            whole = await ended(cluster, ledger, count)
        took = time.perf_counter() - began
    connection.close()
    return {"tasks": count, "all_ended": whole, "doubled": doubled(ledger), "seconds": round(took, 1), "refused": ledger.refused}


async def leader_change(cluster: Cluster, rounds: int = 3) -> Figures:
    """Kills the leader while the queue is full, and measures the time from the election until the next task starts."""
    ledger = Ledger()
    found = []
    async with at_work(workers(cluster, ledger, 12, "change")):
        for _ in range(rounds):
            leader = await asyncio.to_thread(cluster.leader)
            other = next(node for node in cluster.alive if node is not leader)
            items = [{"task_type": "work", "task_data": {"seconds": 0.05}}] * 1000
            connection = Connection("127.0.0.1", other.http_port)
            await connection.call("POST", "/tasks/distributed", items)
            await asyncio.sleep(0.5)
            await asyncio.to_thread(leader.kill)
            while True:
                _, raw = await connection.call("GET", "/cluster/status")
                now = orjson.loads(raw)["leader"]
                if now is not None and (now if isinstance(now, str) else now.get("node_id")) != leader.name:
                    break
                await asyncio.sleep(0.005)
            elected = time.perf_counter()
            while not any(run.start >= elected for run in ledger.runs[-64:]):
                await asyncio.sleep(0.002)
            found.append(round(1000 * (min(run.start for run in ledger.runs[-64:] if run.start >= elected) - elected), 1))
            connection.close()
            await asyncio.to_thread(cluster.restart, leader)
    return {"first_start_ms": found, "max_ms": max(found)}


async def latency(cluster: Cluster) -> Figures:
    """Measures the time from ready to assigned, at 1,000 tasks per second with 200 agents."""
    figures = await scenarios.assignment(cluster, rate=1000, seconds=10, agents=200)
    figures.pop("curve")
    return figures


MARKS: dict[str, tuple[str, Callable[[Figures], float], float, str]] = {
    "ready → assigned p50 at 1,000/s, 200 agents, ms": ("latency", lambda f: f["p50_ms"], 10, "≤"),
    "ready → assigned p99 at 1,000/s, 200 agents, ms": ("latency", lambda f: f["p99_ms"], 50, "≤"),
    "utilisation while tasks wait, at an offered load of 1.1": (
        "replay 1.1",
        lambda f: f["utilisation_while_tasks_wait"],
        0.9,
        "≥",
    ),
    "least Jain index of a 10 s window under a flood": ("flood", lambda f: f["least_jain"], 0.95, "≥"),
    "leader known → first task starts, ms": ("leader", lambda f: f["max_ms"], 300, "≤"),
}


def scenarios_by_name(data: Path) -> dict[str, Callable[[Cluster], Awaitable[Figures]]]:
    """Returns the available scenarios. Replays are included only if their data sets exist."""
    found: dict[str, Callable[[Cluster], Awaitable[Figures]]] = {"latency": latency}
    if (data / "azure_llm").is_dir():
        found["replay 0.8"] = lambda cluster: replay(cluster, data, 0.8)
        found["replay 1.1"] = lambda cluster: replay(cluster, data, 1.1)
    if (data / "wfinstances").is_dir():
        found["workflows"] = lambda cluster: workflows(cluster, data)
    return found | {"flood": flood, "pool": pool_changes, "leader": leader_change}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, default=Path(__file__).resolve().parents[2] / "shared" / "data")
    parser.add_argument("--only", default="", help="comma-separated names of the scenarios to run")
    parser.add_argument("--out", type=Path, default=Path("bench/out/system.json"))
    given = parser.parse_args()
    wanted = set(filter(None, given.only.split(",")))
    known = scenarios_by_name(given.data)
    if wanted - set(known):
        parser.error(
            f"unknown scenario, or its data is missing: {', '.join(sorted(wanted - set(known)))}. Choose from {', '.join(known)}."
        )
    figures: dict[str, Figures] = {}
    for name, scenario in known.items():
        if wanted and name not in wanted:
            continue
        with WarmCluster(3) as cluster:
            cluster.leader()
            figures[name] = uvloop.run(scenario(cluster))
        print(f"{name}: {json.dumps(figures[name])}", flush=True)
    for what, (source, pick, limit, sense) in MARKS.items():
        if source in figures:
            value = pick(figures[source])
            met = value >= limit if sense == "≥" else value <= limit
            print(f"{'met   ' if met else 'MISSED'} {what}: {value} ({sense} {limit:g})")
    given.out.parent.mkdir(parents=True, exist_ok=True)
    given.out.write_text(json.dumps({"commit": commit(), "machine": machine(), "figures": figures}, indent=1))


if __name__ == "__main__":
    main()
