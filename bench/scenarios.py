"""The harness's measurements on three real nodes. Each function returns plain numbers for the report.

The load generator runs on the same machine as the nodes. CPU times and memory cover the nodes and their child processes, unless
their name says otherwise.
"""

import asyncio
import contextlib
import os
import statistics
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import orjson

from bench.agent import RawAgent, at_work
from bench.cluster import WarmCluster
from bench.histogram import Histogram
from bench.load import TASK, TurnaroundAgent, open_loop, submits
from bench.processes import cpu_seconds, memory
from bench.sdk import trial
from bench.sdk.systems import SYSTEMS
from tests.support.cluster import PRODUCT_TIMERS, Cluster, Node
from tests.support.waiting import until
from tests.support.wire import Connection, Pool, events

Figures = dict[str, Any]


def fdatasync(directory: Path, rounds: int = 400) -> Figures:
    """Measures how long the disk takes to make 512 appended bytes durable, in milliseconds."""
    histogram = Histogram()
    path = directory / "fdatasync.probe"
    with path.open("wb", buffering=0) as file:
        for _ in range(rounds):
            file.write(b"x" * 512)
            started = time.perf_counter()
            os.fdatasync(file.fileno())
            histogram.record(time.perf_counter() - started)
    path.unlink()
    return histogram.summary()


def _pids(cluster: Cluster) -> list[int]:
    return [node.pid for node in cluster.alive]


async def single_submits(cluster: Cluster, rate: float = 1000, seconds: float = 8) -> Figures:
    """Measures single submits at a fixed rate over all nodes, and how long the leader takes to commit them."""
    await submits(cluster, rate / 2, 1)
    before = cpu_seconds(_pids(cluster))
    outcome = await submits(cluster, rate, seconds)
    cpu = cpu_seconds(_pids(cluster)) - before
    stats = cluster.leader().call("GET", "/coordination/stats").body
    histograms = stats["node"]["histograms"]
    picked = {name: histograms[name] for name in ("fsync_us", "commit_us", "proposal_us", "apply_us") if name in histograms}
    return {
        **outcome.summary(),
        "cpu_s_per_1000": round(1000 * cpu / max(outcome.latency.count, 1), 3),
        "leader_us": picked,
        "curve": outcome.latency.curve(),
    }


async def highest_submits(cluster: Cluster, seconds: float = 5, connections: int = 16) -> Figures:
    """Measures the maximum rate of single submits, using `connections` closed-loop clients per node."""
    histogram = Histogram()
    end = time.perf_counter() + seconds

    async def client(port: int) -> None:
        connection = Connection("127.0.0.1", port)
        while time.perf_counter() < end:
            started = time.perf_counter()
            status, _ = await connection.call("POST", "/tasks/distributed", TASK)
            if status == 202:
                histogram.record(time.perf_counter() - started)
        connection.close()

    await asyncio.gather(*(client(node.http_port) for node in cluster.alive for _ in range(connections)))
    return {
        "done_per_s": round(histogram.count / seconds, 1),
        "connections": connections * len(cluster.alive),
        **histogram.summary(),
    }


async def drain_queue(cluster: Cluster, task_type: str = "bench") -> None:
    """Completes the tasks that earlier measurements left in the queue."""
    ports = [node.http_port for node in cluster.alive]
    agents = [TurnaroundAgent(f"drain-{at}", port, 500, lambda _: None, task_type) for at, port in enumerate(ports)]
    async with at_work(agents):
        for _ in range(600):
            tasks = cluster.leader().call("GET", "/cluster/status").body["tasks"]
            if tasks["ready"] + tasks["assigned"] + tasks["running"] == 0:
                return
            await asyncio.sleep(0.1)
    raise TimeoutError("the queue did not drain in 60 s")


def _completed(cluster: Cluster) -> int:
    return int(cluster.leader().call("GET", "/cluster/status").body["tasks"]["completed"])


async def _measure_cycles(
    cluster: Cluster, agents: list[TurnaroundAgent], feed: Callable[[], Awaitable[None]], seconds: float
) -> Figures:
    """Measures the rate and CPU cost of task cycles while `feed` keeps the queue filled."""
    async with at_work(agents):
        feeding = asyncio.create_task(feed())
        await asyncio.sleep(1)
        done, cpu, started = sum(agent.completed for agent in agents), cpu_seconds(_pids(cluster)), time.perf_counter()
        own = time.process_time()
        await asyncio.sleep(seconds)
        done = sum(agent.completed for agent in agents) - done
        cpu = cpu_seconds(_pids(cluster)) - cpu
        own = time.process_time() - own
        elapsed = time.perf_counter() - started
        told = sum(agent.completed for agent in agents)
        # Check that the accepted results are really stored, so that the rate is not based on responses alone. This has to wait,
        # because an agent's node may apply a result before the leader does.
        until(lambda: _completed(cluster) >= told, f"the leader has applied {told} accepted results")
        feeding.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await feeding
    return {
        "cycles_per_s": round(done / elapsed, 1),
        "node_cpu_s_per_1000": round(1000 * cpu / max(done, 1), 3),
        "load_cpu_s_per_1000": round(1000 * own / max(done, 1), 3),
        "problems": dict(sum((agent.problems for agent in agents), Counter())),
    }


async def batched_cycles(cluster: Cluster, seconds: float = 8, batch: int = 500) -> Figures:
    """Measures submit-assign-complete cycles with batched submits, and with batched reports."""
    ports = [node.http_port for node in cluster.alive]
    waiting = 0

    def assigned(_: str) -> None:
        nonlocal waiting
        waiting -= 1

    agents = [TurnaroundAgent(f"batch-{at}", ports[at % len(ports)], batch, assigned) for at in range(2 * len(ports))]
    body = b"[" + b",".join([TASK] * batch) + b"]"
    pool = Pool(ports[0], 4)

    async def feed() -> None:
        nonlocal waiting

        async def lane() -> None:
            nonlocal waiting
            while True:
                if waiting > 8 * batch:
                    await asyncio.sleep(0.005)
                    continue
                waiting += batch
                status, _ = await pool.call("POST", "/tasks/distributed", body)
                if status != 202:
                    waiting -= batch
                    await asyncio.sleep(0.05)

        await asyncio.gather(lane(), lane(), lane())

    figures = await _measure_cycles(cluster, agents, feed, seconds)
    pool.close()
    return {**figures, "batch": batch}


async def single_cycles(cluster: Cluster, seconds: float = 8) -> Figures:
    """Measures submit-assign-complete cycles with one submit and one report for each task."""
    ports = [node.http_port for node in cluster.alive]
    agents = [TurnaroundAgent(f"single-{at}", ports[at % len(ports)], 1, lambda _: None) for at in range(8 * len(ports))]
    pools = [Pool(port, 8) for port in ports]

    async def feed() -> None:
        done = [0]

        async def lane(pool: Pool) -> None:
            while True:
                if done[0] - sum(agent.completed for agent in agents) > 400:
                    await asyncio.sleep(0.002)
                    continue
                done[0] += 1
                await pool.call("POST", "/tasks/distributed", TASK)

        await asyncio.gather(*(lane(pool) for pool in pools for _ in range(6)))

    figures = await _measure_cycles(cluster, agents, feed, seconds)
    for pool in pools:
        pool.close()
    return figures


async def assignment(cluster: Cluster, rate: float = 200, seconds: float = 6, agents: int = 6) -> Figures:
    """Measures the time from the response to a submit until an agent with free slots receives the task."""
    ports = [node.http_port for node in cluster.alive]
    ready: dict[str, float] = {}
    early: dict[str, float] = {}
    histogram = Histogram()

    def assigned(task: str) -> None:
        now = time.perf_counter()
        if task in ready:
            histogram.record(now - ready.pop(task))
        else:
            early[task] = now  # The assignment arrived before the response to the submit.

    quick = [TurnaroundAgent(f"quick-{at}", ports[at % len(ports)], 8, assigned) for at in range(agents)]
    pools = [Pool(port, 8) for port in ports]

    async def request(number: int) -> bool:
        status, raw = await pools[number % len(pools)].call("POST", "/tasks/distributed", TASK)
        task = orjson.loads(raw)["id"]
        if task in early:
            early.pop(task)
            histogram.record(0.0)
        else:
            ready[task] = time.perf_counter()
        return status == 202

    async with at_work(quick):
        await open_loop(rate, seconds, request)
        await asyncio.sleep(0.5)
    for pool in pools:
        pool.close()
    return {
        "offered_per_s": rate,
        "agents": agents,
        "never_assigned": len(ready),
        **histogram.summary(),
        "curve": histogram.curve(),
    }


async def propagation(cluster: Cluster, rate: float = 100, seconds: float = 5) -> Figures:
    """Measures the time from the response to a write until the watch on the slowest node delivers its event."""
    nodes = cluster.alive
    seen: dict[str, list[float]] = {}
    written: dict[str, float] = {}

    async def watch(node: Node) -> None:
        async for data in events(node.http_port, "/watch?kinds=task"):
            now = time.perf_counter()
            for event in orjson.loads(data)["events"]:
                seen.setdefault(event["id"], []).append(now)

    watchers = [asyncio.create_task(watch(node)) for node in nodes]
    await asyncio.sleep(0.3)
    pool = Pool(nodes[0].http_port, 8)

    async def request(_: int) -> bool:
        status, raw = await pool.call("POST", "/tasks/distributed", TASK)
        written[orjson.loads(raw)["id"]] = time.perf_counter()
        return status == 202

    await open_loop(rate, seconds, request)
    await asyncio.sleep(0.3)
    for watcher in watchers:
        watcher.cancel()
    await asyncio.gather(*watchers, return_exceptions=True)
    pool.close()
    histogram, unseen = Histogram(), 0
    for task, moment in written.items():
        times = seen.get(task, [])
        if len(times) < len(nodes):
            unseen += 1
        else:
            histogram.record(max(0.0, max(times[: len(nodes)]) - moment))
    return {"offered_per_s": rate, "unseen": unseen, **histogram.summary(), "curve": histogram.curve()}


async def first_write(nodes: Sequence[Node]) -> float:
    """Submits to each of the nodes until one accepts, and returns the monotonic time of that response."""

    async def accepted(node: Node) -> float:
        with contextlib.closing(Connection("127.0.0.1", node.http_port)) as connection:
            while True:
                with contextlib.suppress(OSError):
                    status, _ = await connection.call("POST", "/tasks/distributed", TASK)
                    if status == 202:
                        return time.monotonic()
                await asyncio.sleep(0.005)

    tasks = [asyncio.create_task(accepted(node)) for node in nodes]
    try:
        return await next(asyncio.as_completed(tasks, timeout=60))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def leader_kills(cluster: Cluster, rounds: int = 5) -> Figures:
    """Measures the seconds from `kill -9` of the leader until another node accepts a write."""
    times = []
    for _ in range(rounds):
        leader = cluster.leader()
        killed = leader.kill()
        times.append(round(await first_write(cluster.alive) - killed, 3))
        await asyncio.to_thread(cluster.restart, leader)
    return {"seconds": times, "max_s": max(times)}


async def new_leader(rounds: int = 3, rate: float = 200, seconds: float = 5) -> Figures:
    """Measures the p99 of single submits to a leader in its first seconds, in a new cluster and after `kill -9` of the leader."""
    p99_ms: dict[str, list[float]] = {"first_start": [], "after_kill": []}

    async def first_seconds(cluster: Cluster) -> float:
        await first_write(cluster.alive)
        outcome = await submits(cluster, rate, seconds, nodes=[cluster.leader()])
        assert not outcome.failed, f"{outcome.failed} submits failed"
        return outcome.latency.quantile_ms(0.99) or 0.0

    for _ in range(rounds):
        cluster = Cluster(3, timers=PRODUCT_TIMERS)
        try:
            # `Cluster.start` would wait until every node is ready, and so miss the leader's first moments.
            for node in cluster.nodes.values():
                node.start()
            p99_ms["first_start"].append(await first_seconds(cluster))
            cluster.leader().kill()
            p99_ms["after_kill"].append(await first_seconds(cluster))
        finally:
            cluster.stop()
    medians = {f"{name}_p99_ms": statistics.median(values) for name, values in p99_ms.items()}
    return {"offered_per_s": rate, **medians, "rounds": p99_ms}


async def agent_loss(cluster: Cluster) -> Figures:
    """Measures the seconds from an agent's last heartbeat until its task is assigned to another agent."""
    leader = cluster.leader()
    lost, heir = (RawAgent(name, [leader.http_port], 1, "precious") for name in ("lost", "heir"))

    async def holding(agent: RawAgent) -> None:
        async with asyncio.timeout(30):
            while not agent.held:
                await asyncio.sleep(0.002)

    async with at_work([lost]):
        task = leader.call("POST", "/tasks/distributed", {"task_type": "precious"}).body["id"]
        await holding(lost)
        async with at_work([heir]):
            silent = await lost.fall_silent()
            await holding(heir)
            elapsed = time.monotonic() - silent
            leader.call("POST", f"/tasks/{task}/cancel", {"mode": "kill"})
    return {"seconds": round(elapsed, 3)}


async def idle(cluster: Cluster, seconds: float = 5) -> Figures:
    """Measures each node's CPU usage, as a percentage of one core, and its resident memory without load."""
    await asyncio.sleep(1)
    leader = cluster.leader()
    before = {node.name: cpu_seconds([node.pid]) for node in cluster.alive}
    await asyncio.sleep(seconds)
    return {
        node.name: {
            "is_leader": node is leader,
            "cpu_percent": round(100 * (cpu_seconds([node.pid]) - before[node.name]) / seconds, 2),
            **memory([node.pid])._asdict(),
        }
        for node in cluster.alive
    }


def memory_after_tasks(tasks: int = 20_000) -> Figures:
    """Measures the memory of three new nodes together, once they have run `tasks` tasks through the SDK and deleted none."""
    with WarmCluster(3) as cluster, trial.started(SYSTEMS["taskquorum"], cluster.servers, 2 * tasks) as (client, _):
        done = client.ask("load", seconds=120, tasks=tasks)["tasks"]
        return {"tasks": done, **memory(_pids(cluster))._asdict()}


async def hot_key(cluster: Cluster, rate: float, seconds: float = 4) -> Figures:
    """Measures writes to a single key at a fixed rate, spread over all nodes."""
    pools = [Pool(node.http_port, 16) for node in cluster.alive]

    async def request(number: int) -> bool:
        status, _ = await pools[number % len(pools)].call("PUT", "/state/hot", {"value": number})
        return status in (200, 201)

    outcome = await open_loop(rate, seconds, request)
    for pool in pools:
        pool.close()
    return outcome.summary()


async def preload(cluster: Cluster, live: int) -> None:
    """Submits tasks that no agent takes until `live` are in the queue."""
    present = int(cluster.leader().call("GET", "/cluster/status").body["tasks"]["ready"])
    pool = Pool(cluster.leader().http_port, 1)
    while present < live:
        count = min(500, live - present)
        status, raw = await pool.call("POST", "/tasks/distributed", b"[" + b",".join([TASK] * count) + b"]")
        assert status == 202, raw
        present += count
    pool.close()
