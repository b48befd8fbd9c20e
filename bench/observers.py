"""Runs five voters and 96 observers as complete nodes on this machine, measures their lag, and then kills a third of them.

    python -m bench.observers [--observers 96] [--rates 10,50,167] [--seconds 20]

At each rate, tasks are submitted, assigned and completed. Every member logs when it has applied each batch, using the machine's
CLOCK_MONOTONIC. A member's lag is the time from the leader's commit of an entry until the member has applied it.

Afterwards, tasks are submitted through the observers while the leader and a third of all nodes are killed. The command fails
unless every survivor then returns every acknowledged task as completed.
"""

import argparse
import asyncio
import bisect
import contextlib
import os
import random
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import orjson

from bench.agent import Attempt, Message, RawAgent
from bench.agreement import compare
from bench.cluster import WarmCluster
from bench.load import TASK, open_loop, submits
from bench.processes import ThreadTimes, cpu_seconds
from bench.sdk.on_taskquorum import metric, metrics_page
from tests.support.cluster import Cluster, Node
from tests.support.process import stop_all
from tests.support.waiting import until
from tests.support.wire import Pool

LAG_P99_MAX_MS = 50.0
WARM_S = 3.0
STARTING_MAX = 8
"""The number of observers that start at the same time. More would starve the voters of CPU time."""
FAULT_RATE, FAULT_S = 20.0, 15.0


def seeds(cluster: Cluster) -> dict[str, str]:
    """Returns the Raft address of each voter by node id, taken from the `--cluster` flag."""
    command = next(iter(cluster.nodes.values())).command
    pairs = command[command.index("--cluster") + 1].split(",")
    return dict(pair.split("=", 1) for pair in pairs)


def observer_node(cluster: Cluster, name: str) -> Node:
    """Creates a full observer node, including its HTTP server, without starting it."""
    http, raft = cluster.take_ports(2)
    followed = ",".join(f"{node}={address}" for node, address in seeds(cluster).items())
    command = [*next(iter(cluster.nodes.values())).command]
    flags = {"--node-id": name, "--data-dir": str(cluster.directory / name), "--cluster": followed}
    flags |= {"--http": f"127.0.0.1:{http}", "--raft": f"127.0.0.1:{raft}"}
    for flag, value in flags.items():
        command[command.index(flag) + 1] = value
    return Node(name, http, [*command, "--role", "observer"], cluster.directory / f"{name}.log")


def traced(node: Node) -> Node:
    """Configures a node to log when it commits and applies entries.

    The added `--config` replaces any earlier one, because the node uses only the last one on its command line.
    """
    settings = node.log.with_suffix(".toml")
    settings.write_text(f'[node]\napply_trace = "{node.log.with_suffix(".trace")}"\n')
    node.command += ["--config", str(settings)]
    return node


def are_following(cluster: Cluster, count: int) -> bool:
    """Returns whether the leader lists `count` observers that have a parent and are nearly up to date."""
    answer = cluster.leader().try_call("GET", "/cluster/nodes")
    nodes = answer.body["nodes"] if answer is not None and answer.status == 200 else []
    observers = [node for node in nodes if node["node_role"] == "observer" and node["parent"] and node["lag"] is not None]
    return sum(node["lag"] <= 64 for node in observers) >= count


class InstantAgent(RawAgent):
    def assigned(self, attempt: Attempt, assignment: Message) -> None:
        self.complete(attempt)


@contextlib.asynccontextmanager
async def working(nodes: Sequence[Node]) -> AsyncIterator[RawAgent]:
    agent = InstantAgent("bench", [node.http_port for node in nodes], 1024, "bench")
    await agent.register()
    running = asyncio.create_task(agent.run())
    try:
        yield agent
    finally:
        running.cancel()
        await agent.leave()


def read_trace(paths: list[Path]) -> tuple[list[tuple[int, int, str]], dict[str, list[tuple[int, int]]]]:
    """Parses trace files. Returns the commits as (µs, last index, node), and each node's sorted applies as (last index, µs)."""
    commits: list[tuple[int, int, str]] = []
    applies: dict[str, list[tuple[int, int]]] = {}
    for path in paths:
        for line in path.read_text().splitlines() if path.exists() else []:
            what, node, _, last, at_us = line.split()
            if what == "commit":
                commits.append((int(at_us), int(last), node))
            else:
                applies.setdefault(node, []).append((int(last), int(at_us)))
    for rows in applies.values():
        rows.sort()
    return commits, applies


def percentile(values: list[float], share: float) -> float:
    """Returns the smallest value that is at least as large as the fraction `share` of all values."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, max(0, int(share * len(ordered) + 0.999999) - 1))]


def lags(commits: list[tuple[int, int, str]], applied: list[tuple[int, int]]) -> list[float]:
    """Returns the milliseconds from each commit until the member applied it, or infinity if it never did."""
    found = []
    for at_us, index, _ in commits:
        at = bisect.bisect_left(applied, (index, 0))
        found.append((applied[at][1] - at_us) / 1000 if at < len(applied) else float("inf"))
    return found


def work_done(node: Node) -> tuple[float, float]:
    """Returns how many rounds the node's Raft thread has run, and how many entries it has applied."""
    page = metrics_page(f"http://127.0.0.1:{node.http_port}")
    return metric(page, "raft_round_seconds_count"), metric(page, "apply_batch_entries_sum")


def lags_by_node(nodes: Sequence[Node], began: float, ended: float) -> dict[str, list[float]]:
    """Returns the lags of traced nodes, for the entries that were committed between two monotonic times."""
    commits, applies = read_trace([node.log.with_suffix(".trace") for node in nodes])
    window = [commit for commit in commits if began <= commit[0] / 1e6 <= ended]
    return {node.name: lags(window, applies.get(node.name, [])) for node in nodes}


@dataclass(frozen=True)
class Measured:
    """The figures for one offered rate. `lag_p99_ms` is that of the slowest node, and `line` has all figures as text."""

    offered_per_s: float
    completed_per_s: float
    lag_p99_ms: float | None
    line: str

    @property
    def keeps_up(self) -> bool:
        is_current = self.lag_p99_ms is not None and self.lag_p99_ms < LAG_P99_MAX_MS
        return is_current and self.completed_per_s >= 0.98 * self.offered_per_s


async def measure(cluster: Cluster, observers: Sequence[Node], rate: float, seconds: float) -> Measured:
    """Runs `rate` tasks per second."""
    voters, leader = cluster.alive, cluster.leader()
    groups = [[node.pid for node in nodes] for nodes in (voters, observers)]
    async with working([leader]) as agent:
        await submits(cluster, rate, WARM_S)
        threads, work = ThreadTimes([leader.pid]), work_done(leader)
        before = [cpu_seconds(pids) for pids in groups]
        began, completed = time.monotonic(), agent.completed
        await (submits(cluster, rate, seconds) if rate else asyncio.sleep(seconds))
        ended, completed = time.monotonic(), agent.completed - completed
        cores = [(cpu_seconds(pids) - used) / (ended - began) for pids, used in zip(groups, before, strict=True)]
        used_s, (rounds, entries) = threads.used(), (now - then for now, then in zip(work_done(leader), work, strict=True))
        await asyncio.sleep(2)
    # Wait for the nodes to flush their trace files. A node flushes only when it traces a log entry, and the agent has just caused
    # one by unregistering.
    await asyncio.sleep(1)
    line = f"{completed / (ended - began):5.1f} of {rate:3g} tasks/s; cores: voters {cores[0]:.2f}, observers {cores[1]:.2f}"
    if not rate:
        return Measured(rate, 0, None, line)
    members = lags_by_node([*voters, *observers], began, ended).values()
    worst, everyone = max(percentile(found, 0.99) for found in members), [lag for found in members for lag in found]
    line += f"; lag in ms: p50 {percentile(everyone, 0.5):.0f}, p99 {percentile(everyone, 0.99):.0f}"
    round_us, entry_us = 1e6 * used_s.get("tq-raft", 0) / rounds, 1e6 * used_s.get("tq-apply", 0) / entries
    line += f", slowest member's p99 {worst:.0f}; leader's CPU in µs: {round_us:.0f} a round, {entry_us:.0f} an entry"
    return Measured(rate, completed / (ended - began), worst, line)


async def survive(cluster: Cluster, observers: Sequence[Node]) -> bool:
    """Kills a third of the nodes, including the leader, under load. Returns whether the survivors have all accepted tasks."""
    nodes = [*cluster.alive, *observers]
    victims = [cluster.leader(), cluster.follower()]
    victims += random.Random(1).sample(observers, max(0, (len(nodes) + 2) // 3 - len(victims)))
    survivors = [node for node in nodes if node not in victims]
    pools = {node: Pool(node.http_port, 4) for node in nodes}
    acknowledged: list[str] = []

    async def submit(number: int) -> bool:
        if number == int(FAULT_RATE * FAULT_S / 3):
            for victim in victims:
                assert victim.process is not None
                victim.process.kill()
        living = [node for node in observers if node.alive]
        with contextlib.suppress(EOFError):
            status, body = await pools[living[number % len(living)]].call("POST", "/tasks/distributed", TASK)
            if status == 202:
                acknowledged.append(orjson.loads(body)["id"])
                return True
        return False

    async with working([node for node in survivors if node in observers][:3]):
        outcome = await open_loop(FAULT_RATE, FAULT_S, submit)
        found = await asyncio.to_thread(compare, survivors, acknowledged)
    for pool in pools.values():
        pool.close()
    print(f"killed {len(victims)} of {len(nodes)} nodes; {len(acknowledged)} submits acknowledged, {outcome.failed} not; {found}")
    return found.is_unanimous and len(acknowledged) > FAULT_RATE * FAULT_S / 2


@contextlib.contextmanager
def large_cluster(observer_count: int, keep: bool = False) -> Iterator[tuple[Cluster, list[Node]]]:
    """Runs five traced voters and the observers, and yields them once all observers follow."""
    cluster = WarmCluster(5, keep=keep)
    observers = [traced(observer_node(cluster, f"observer-{number}")) for number in range(1, observer_count + 1)]
    for voter in cluster.nodes.values():
        traced(voter)
    with cluster, contextlib.ExitStack() as stack:
        stack.callback(stop_all, observers)
        began = time.monotonic()
        for first in range(0, len(observers), STARTING_MAX):
            for node in (starting := observers[first : first + STARTING_MAX]):
                node.start()
            cluster.wait_ready(*starting)
        until(lambda: are_following(cluster, len(observers)), "all observers follow", 120.0)
        print(f"{os.cpu_count()} cores; {len(observers)} observers have joined in {time.monotonic() - began:.0f} s", flush=True)
        yield cluster, observers


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--observers", type=int, default=96)
    parser.add_argument("--rates", type=lambda text: [float(rate) for rate in text.split(",")], default=[0, 10, 20, 30, 50, 167])
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--keep", action="store_true", help="keep the data directories and logs after the run")
    given = parser.parse_args(arguments)
    if given.observers < 3 or given.seconds <= 0 or min(given.rates) < 0:
        parser.error("--observers must be at least 3, --seconds must be positive, and no rate may be negative")
    with large_cluster(given.observers, given.keep) as (cluster, observers):
        passed = []
        for rate in given.rates:
            measured = asyncio.run(measure(cluster, observers, rate, given.seconds))
            print(measured.line, flush=True)
            if measured.keeps_up:
                passed.append(rate)
        print(f"highest rate with every member's p99 lag under {LAG_P99_MAX_MS:g} ms: {max(passed, default='none')}", flush=True)
        return 0 if asyncio.run(survive(cluster, observers)) else 1


if __name__ == "__main__":
    raise SystemExit(main())
