"""Measures how far observers lag behind the commit under load, and how much CPU they need and cost the leader.

    python -m bench.observers [--observers N] [--hosts 4] [--rate N] [--seconds 30] [--host-binary PATH]

By default there are two runs, which both fit on two cores: 96 observers at 20 submits a second, and 24 observers at 200. With
`--observers` or `--rate` there is one run. The command fails if, in any run, a member's p99 lag is not under 50 ms or the
leader's CPU time exceeds its limits.

A run measures three voters (the baseline), then five voters, and then the same five voters with observers. The observers run in a
few `observer-host` processes without Python. All members log when each batch was committed and applied, using the machine's
CLOCK_MONOTONIC. A member's lag is the time from the leader's commit of an entry until the member applies it. The CPU of one
observer is the CPU time of the host processes under load, divided by the number of observers.
"""

import argparse
import asyncio
import bisect
import json
import os
import signal
import socket
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench.cluster import WarmCluster
from bench.load import Outcome, submits
from bench.processes import cpu_seconds
from tests.support.cluster import Cluster, Node, disk_directory
from tests.support.process import Process
from tests.support.waiting import until

DEFAULT_RUNS = ((96, 20.0), (24, 200.0))
"""The number of observers and the submits per second of each default run."""
LAG_P99_MAX_MS = 50.0
LEADER_CPU_FACTOR_MAX = 1.3
COST_FACTOR_MAX = 2.0
WARM_S = 3.0
SETTLED_LAG = 64
"""An observer counts as caught up if it is at most this many entries behind."""
_GIVEN: set[int] = set()
"""Ports that this run has already assigned to host processes."""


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


class Host(Process):
    """An `observer-host` process that runs several observers."""

    def __init__(self, cluster: Cluster, binary: Path, number: int, first: int, count: int, trace: Path) -> None:
        self.config = cluster.directory / f"host-{number}.json"
        super().__init__([str(binary), str(self.config)], cluster.directory / f"host-{number}.log")
        node = {
            "data_dir": str(cluster.directory / f"host-{number}"),
            "raft_listen": f"127.0.0.1:{consecutive_ports(count)}",
            "cluster": [{"node_id": name, "address": address} for name, address in seeds(cluster).items()],
            "apply_trace": str(trace),
            "state_write_buffers_bytes": 16 << 20,
            "cache_bytes": 4 << 20,
        }
        self.config.write_text(json.dumps({"prefix": "observer", "first": first, "count": count, "node": node}))


def consecutive_ports(count: int) -> int:
    """Finds `count` consecutive free ports, starting at TASKQUORUM_BENCH_PORT (default 22100), and returns the first."""
    first = int(os.environ.get("TASKQUORUM_BENCH_PORT", "22100"))
    while first + count < 65_536:
        taken = next((port for port in range(first, first + count) if port in _GIVEN or not _bindable(port)), None)
        if taken is None:
            _GIVEN.update(range(first, first + count))
            return first
        first = taken + 1
    raise RuntimeError(f"cannot find {count} consecutive free ports. Set TASKQUORUM_BENCH_PORT to a lower port.")


def _bindable(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def find_binary(given: str | None) -> Path:
    """Returns the path of `observer-host`, which defaults to the output of `cargo build --release -p observer`."""
    target = os.environ.get("CARGO_TARGET_DIR") or str(Path.home() / ".cache/taskquorum/target")
    path = Path(given) if given else Path(target) / "release" / "observer-host"
    if not path.exists():
        raise SystemExit(f"{path} was not found. Run `cargo build --release -p native -p observer`.")
    return path


def trace_voters(cluster: Cluster) -> None:
    """Configures every voter to write a trace of its commits and applies. Call it before the nodes start."""
    for node in cluster.nodes.values():
        settings = cluster.directory / f"{node.name}.toml"
        settings.write_text(f'[node]\napply_trace = "{cluster.directory / (node.name + ".trace")}"\n')
        node.command += ["--config", str(settings)]


def listed(cluster: Cluster, count: int, lag_max: int = SETTLED_LAG) -> bool:
    """Returns whether the leader lists at least `count` connected observers that are at most `lag_max` entries behind."""
    answer = cluster.leader().try_call("GET", "/cluster/nodes")
    nodes = answer.body["nodes"] if answer is not None and answer.status == 200 else []
    near = [
        n
        for n in nodes
        if n["node_role"] == "observer" and n["parent"] and (n["lag"] if n["lag"] is not None else 1e9) <= lag_max
    ]
    return len(near) >= count


class Load:
    """Applies load to a cluster, and records the latencies and the CPU usage."""

    def __init__(self, cluster: Cluster, rate: float, seconds: float, extra: list[int]) -> None:
        asyncio.run(submits(cluster, rate, WARM_S))
        self.leader = cluster.leader()
        voters = [node.pid for node in cluster.alive]
        before, leader_before, extra_before = cpu_seconds(voters), cpu_seconds([self.leader.pid]), cpu_seconds(extra)
        self.began_us = time.monotonic_ns() // 1000
        self.outcome: Outcome = asyncio.run(submits(cluster, rate, seconds))
        self.ended_us = time.monotonic_ns() // 1000
        elapsed = (self.ended_us - self.began_us) / 1e6
        self.leader_cpu = (cpu_seconds([self.leader.pid]) - leader_before) / elapsed
        self.voters_cpu = (cpu_seconds(voters) - before) / elapsed
        self.extra_cpu = (cpu_seconds(extra) - extra_before) / elapsed
        self.same_leader = cluster.leader() is self.leader

    @property
    def per_task_ms(self) -> float:
        """The leader's CPU time per task, in milliseconds."""
        done = max(self.outcome.latency.count, 1)
        return 1000 * self.leader_cpu * self.outcome.seconds / done

    def report(self, what: str) -> dict[str, Any]:
        shown = {
            "what": what,
            **self.outcome.summary(),
            "leader_cpu": round(self.leader_cpu, 3),
            "voters_cpu": round(self.voters_cpu, 3),
            "hosts_cpu": round(self.extra_cpu, 3),
            "leader_cpu_ms_per_task": round(self.per_task_ms, 3),
            "leader_stayed": self.same_leader,
        }
        print(json.dumps(shown), flush=True)
        return shown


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


def report_lags(load: Load, paths: list[Path], members: int) -> float:
    """Prints each member's lag, and returns the worst p99 in milliseconds."""
    commits, applies = read_trace(paths)
    window = [c for c in commits if load.began_us <= c[0] <= load.ended_us and c[2] == load.leader.name]
    print(f"{len(window)} batches committed by {load.leader.name}; lag of each member in ms: p50 p99 max")
    worst, everything = 0.0, []
    for node in sorted(applies, key=lambda name: (name.rsplit("-", 1)[0], int(name.rsplit("-", 1)[1]))):
        found = lags(window, applies[node])
        p50, p99, most = percentile(found, 0.5), percentile(found, 0.99), max(found)
        worst = max(worst, p99)
        everything += found
        print(f"  {node:14} {p50:8.2f} {p99:8.2f} {most:8.2f}")
    if len(applies) < members:
        print(f"only {len(applies)} of {members} members left a trace")
        worst = float("inf")
    print(f"all members: p50 {percentile(everything, 0.5):.2f} p99 {percentile(everything, 0.99):.2f} max {max(everything):.2f}")
    return worst


@dataclass(frozen=True)
class Run:
    """The cluster size and the load of one run."""

    voters: int
    observers: int
    hosts: int
    rate: float
    seconds: float

    def __str__(self) -> str:
        return f"{self.observers} observers at {self.rate:g} submits/s"


def measure(run: Run, binary: Path, keep: bool) -> bool:
    """Prints the results of one run, and returns whether all of them are within their limits."""
    print(f"== {run} ==")
    print(f"machine: {os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f} before the run", flush=True)
    with WarmCluster(3) as three:
        base = Load(three, run.rate, run.seconds, [])
        base.report("3 voters alone")
    directory = disk_directory("taskquorum-observers-")
    cluster = WarmCluster(run.voters, directory=directory, keep=keep)
    trace_voters(cluster)
    hosts: list[Host] = []
    paths = [directory / f"{name}.trace" for name in cluster.nodes]
    with cluster:
        alone = Load(cluster, run.rate, run.seconds, [])
        alone.report(f"{run.voters} voters alone")
        try:
            first = 1
            for number in range(1, run.hosts + 1):
                count = run.observers * number // run.hosts - (first - 1)
                paths.append(directory / f"host-{number}.trace")
                hosts.append(Host(cluster, binary, number, first, count, paths[-1]))
                first += count
            began = time.monotonic()
            for host in hosts:
                host.start()
            until(lambda: listed(cluster, run.observers), f"{run.observers} observers follow", 300.0)
            print(f"{run.observers} observers follow after {time.monotonic() - began:.1f} s", flush=True)
            beside = Load(cluster, run.rate, run.seconds, [host.pid for host in hosts])
            until(lambda: listed(cluster, run.observers, 0), "every observer has applied the last entry")
            beside.report(f"{run.voters} voters and {run.observers} observers in {run.hosts} processes")
        finally:
            for host in hosts:
                host.stop()
        for node in cluster.alive:
            node.kill(signal.SIGTERM)
        worst = report_lags(beside, paths, run.voters + run.observers)
    factor = beside.leader_cpu / alone.leader_cpu
    cost = beside.per_task_ms / base.per_task_ms
    print(f"machine: load {os.getloadavg()[0]:.1f} after the run")
    observer_cpu = beside.extra_cpu / run.observers
    print(f"CPU of one observer at {run.rate:g} submits/s: {100 * observer_cpu:.2f} % of a core")
    met = [
        verdict("every member behind the commit at p99", worst, LAG_P99_MAX_MS, "ms"),
        verdict(f"leader's CPU against {run.voters} voters alone", factor, LEADER_CPU_FACTOR_MAX, "x"),
        verdict("leader's CPU per task against 3 voters", cost, COST_FACTOR_MAX, "x"),
    ]
    return all(met)


def verdict(what: str, value: float, limit: float, unit: str) -> bool:
    """Prints a result next to its limit, and returns whether it is within the limit."""
    print(f"{what}: {value:.2f} {unit}, must be under {limit:g} {unit}: {'ok' if value < limit else 'MISSED'}")
    return value < limit


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--observers", type=int, help="observers in a single run (96 if only --rate is given)")
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument("--voters", type=int, default=5)
    parser.add_argument("--rate", type=float, help="submits per second in a single run (200 if only --observers is given)")
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--host-binary")
    parser.add_argument("--keep", action="store_true", help="keep the data directories and logs after the run")
    given = parser.parse_args(arguments)
    for flag in ("observers", "hosts", "rate", "seconds"):
        if (value := getattr(given, flag)) is not None and value <= 0:
            parser.error(f"--{flag} must be positive, got {value}")
    binary = find_binary(given.host_binary)
    sizes = [(given.observers or 96, given.rate or 200.0)] if given.observers or given.rate else DEFAULT_RUNS
    runs = [Run(given.voters, observers, min(given.hosts, observers), rate, given.seconds) for observers, rate in sizes]
    met = {run: measure(run, binary, given.keep) for run in runs}
    for run, passed in met.items():
        print(f"{run}: {'ok' if passed else 'MISSED'}")
    return 0 if all(met.values()) else 1


if __name__ == "__main__":
    raise SystemExit(main())
