"""Checks that keys, locks and tasks are linearizable while nodes are killed, paused, partitioned and replaced.

In each run, 24 clients and 4 agents send 20,000 operations to random nodes (docs/internals/history-format.md). One of these
faults is injected every second or two:

- A node is killed with SIGKILL and restarted, or paused with SIGSTOP.
- Leadership is transferred.
- A node loses its disk and is replaced by an empty node.
- The network is partitioned. In every third run, frames between nodes are instead delayed, duplicated, reordered, corrupted or
  dropped.

Odd seeds use three nodes and even seeds use five. `linear-check` checks the history, which is kept if there is a violation.

To test the checker itself, run `python -m tests.fault_suites.suites.linear --stale`. This records local reads
(`consistency=local`) as if they were linearizable, and the checker must reject the history.
"""

import argparse
import asyncio
import os
import random
import signal
import tempfile
import threading
import time
from pathlib import Path

from tests.fault_suites import (
    history,
    key_clients,
    lock_clients,
    task_clients,
)
from tests.fault_suites.asking import Client
from tests.fault_suites.cluster import FrameFaultCluster, SuiteCluster
from tests.fault_suites.frame_proxy import NO_FAULTS, FrameFaults
from tests.fault_suites.history import History
from tests.fault_suites.key_clients import Keys
from tests.fault_suites.links import SHAPES, partition
from tests.fault_suites.lock_clients import Locks
from tests.fault_suites.suite import Counts, Skip, Suite, Violation
from tests.fault_suites.task_clients import Tasks
from tests.fault_suites.verify import CONVERGE_S, converged
from tests.support import netns
from tests.support.cluster import Cluster, Node
from tests.support.netns import NetnsCluster
from tests.support.waiting import until

OPERATIONS = 20_000
# Time limit of a run. Exceeding it is an error of the suite, not a violation.
RUN_S = 600.0
REPLACE_S = 90.0
STALE = "?consistency=local"


class Clients:
    """Runs all clients on an event loop in a background thread, and sets `full` when the history is long enough."""

    def __init__(self, cluster: Cluster, recorded: History, run: str, seed: int, operations: int, reading: str) -> None:
        self.full = threading.Event()
        self._stop = threading.Event()
        self._cluster = cluster
        self._recorded = recorded
        self._run, self._seed, self._operations, self._reading = run, seed, operations, reading
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._main, name="trust-clients", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def finish(self) -> None:
        """Stops the clients and waits for their final reads from every node. Re-raises any exception from a client."""
        self._stop.set()
        self._thread.join(120)
        if self._thread.is_alive():
            raise TimeoutError("the clients did not stop within 120 s")
        if self._failure is not None:
            raise self._failure

    def _main(self) -> None:
        try:
            asyncio.run(self._work())
        except BaseException as error:  # noqa: BLE001 — handed to the thread that owns this
            self._failure = error
        self.full.set()

    async def _work(self) -> None:
        nodes = list(self._cluster.nodes.values())
        keys = Keys(self._run, self._recorded, nodes, self._seed, self._reading)
        tasks = Tasks(self._run, self._recorded, nodes, self._seed, self._reading)
        locks = Locks(self._run, self._recorded, nodes, self._seed, self._reading)
        clients = keys.clients() + tasks.clients() + locks.clients()
        await self._until_full(clients)
        keys.over = tasks.over = locks.over = True
        await asyncio.gather(*clients)
        for node in nodes:
            reader = Client(self._recorded, [node], self._seed)
            for name in keys.left[-60:]:
                await key_clients.read(reader, name, {})
            for name in locks.left[-60:]:
                await lock_clients.read(reader, name)
            for name, task_id in list(tasks.ids.items())[-60:]:
                await task_clients.read(reader, name, task_id)
            reader.close()

    async def _until_full(self, clients: list[asyncio.Task[None]]) -> None:
        """Waits until the clients are asked to stop. Re-raises any exception from a client."""
        while not self._stop.is_set():
            done, _ = await asyncio.wait(clients, timeout=0.05, return_when=asyncio.FIRST_EXCEPTION)
            for client in done:
                client.result()
            if self._recorded.operations >= self._operations:
                self.full.set()


class Faults:
    """Injects and heals one fault after another, in an order that the seed determines."""

    def __init__(self, cluster: Cluster, seed: int, until_set: threading.Event) -> None:
        self.cluster = cluster
        self.choice = random.Random(seed)
        self.counts = {"kills": 0, "stops": 0, "cuts": 0, "transfers": 0, "troubles": 0, "replacements": 0}
        self._over = until_set

    def run(self) -> None:
        """Injects faults until the event is set. All faults are healed when this returns."""
        kinds = [self.kill, self.stop, self.transfer, self.replace]
        kinds += [self.cut, self.cut] if isinstance(self.cluster, NetnsCluster) else []
        kinds += [self.frame_faults] * 3 if isinstance(self.cluster, FrameFaultCluster) else []
        began = time.monotonic()
        while not self._over.wait(self.choice.uniform(0.3, 1.2)):
            if time.monotonic() - began > RUN_S:
                raise TimeoutError(f"the run did not complete its operations within {RUN_S:g} s")
            self.choice.choice(kinds)()

    def _node(self) -> Node:
        """Returns the leader half of the time, and a random node otherwise."""
        leader = self.cluster.leader_now() if self.choice.random() < 0.5 else None
        return leader or self.choice.choice(list(self.cluster.nodes.values()))

    def kill(self) -> None:
        node = self._node()
        node.kill()
        self._over.wait(self.choice.uniform(0.0, 1.5))
        self.cluster.restart(node)
        self.counts["kills"] += 1

    def replace(self) -> None:
        """Wipes a follower's disk, restarts it, and replaces the old member with it through the API."""
        leader = self.cluster.leader()
        node = self.choice.choice([node for node in self.cluster.nodes.values() if node is not leader])
        node.kill()
        self.cluster.wipe(node)
        node.start()

        def replaced() -> bool:
            leader = self.cluster.leader_now()
            body = {"node_id": node.name, "replace": node.name}
            answer = leader.try_call("POST", "/cluster/members", body, timeout_s=30.0) if leader else None
            if leader and answer and answer.body.get("code") == "member_alive" and node.ready():
                # An earlier request has taken effect, but its response was lost or came before the change was complete.
                status = leader.try_call("GET", "/cluster/status")
                return status is not None and status.status == 200 and not status.body["membership"]["changes"]
            # A 202 means that the node is not a voter yet. Wiping another disk at that point could lose a majority.
            return answer is not None and answer.status == 200

        until(replaced, f"{node.name} is replaced", REPLACE_S)
        self.cluster.wait_ready(node)
        self.counts["replacements"] += 1

    def stop(self) -> None:
        node = self._node()
        os.kill(node.pid, signal.SIGSTOP)
        try:
            self._over.wait(self.choice.uniform(0.2, 3.0))
        finally:
            os.kill(node.pid, signal.SIGCONT)
        self.counts["stops"] += 1

    def cut(self) -> None:
        assert isinstance(self.cluster, NetnsCluster)
        names = sorted(self.cluster.nodes)
        part = partition(self.choice.choice(SHAPES), names, self._node().name, self.choice)
        self.cluster.network.cut(part.cuts, self.choice.choice([100, 100, 30]))
        try:
            self._over.wait(self.choice.uniform(0.2, 3.0))
        finally:
            self.cluster.network.cut(())
        self.counts["cuts"] += 1

    def frame_faults(self) -> None:
        """Injects delays and two other kinds of frame faults on all links for a while."""
        assert isinstance(self.cluster, FrameFaultCluster)
        kinds = {"corrupt": 0.005, "duplicate": 0.2, "drop": 0.05, "reorder": 0.2}
        chosen = dict(self.choice.sample(list(kinds.items()), 2))
        proxy = self.cluster.proxy
        proxy.faults = FrameFaults(delay_ms=self.choice.choice([(0, 0), (0, 20), (5, 60)]), **chosen)
        try:
            self._over.wait(self.choice.uniform(0.5, 3.0))
        finally:
            proxy.faults = NO_FAULTS
        self.counts["troubles"] += 1

    def transfer(self) -> None:
        self._node().try_call("POST", "/cluster/transfer-leader", {})
        self.counts["transfers"] += 1


def make_cluster(directory: Path, seed: int) -> Cluster:
    """Creates a cluster of three or five nodes.

    Every third seed puts the nodes behind a frame proxy. Other seeds use network namespaces if they are available.
    """
    nodes = 3 if seed % 2 else 5
    if seed % 3 == 0:
        return FrameFaultCluster(directory, nodes, seed)
    try:
        netns.need()
    except Skip:
        return SuiteCluster(directory, nodes)
    return NetnsCluster(directory, nodes)


def record(seed: int, workdir: Path, operations: int = OPERATIONS, reading: str = "") -> Counts:
    """Performs and checks one run. Raises `Violation` if the history is not linearizable or the nodes differ at the end."""
    history.checker()
    nodes = workdir / "nodes"
    nodes.mkdir()
    with make_cluster(nodes, seed) as cluster, History(workdir / "history.jsonl") as recorded:
        clients = Clients(cluster, recorded, f"linear-{seed}", seed, operations, reading)
        clients.start()
        faults = Faults(cluster, seed, clients.full)
        try:
            faults.run()
            cluster.wait_ready()
        finally:
            clients.finish()
        try:
            until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same entries", CONVERGE_S)
        except TimeoutError as error:
            raise Violation(str(error)) from error
        where = {NetnsCluster: "namespaces", FrameFaultCluster: "troubled links"}.get(type(cluster), "loopback")
        shape = f"{len(cluster.nodes)} nodes, {where}"
    history.check(recorded.path)
    return {"shape": shape, "operations": recorded.operations, "unknown": recorded.unknown, **faults.counts}


SUITE = Suite(name="linear", title="keys, locks and tasks must be linearizable under faults", full=30, cut=1, run_one=record)


def main() -> int:
    """Records and checks one run. With --stale, the exit code is 0 only if the checker rejects the history."""
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument(
        "--stale", action="store_true", help="make local reads, which may be stale, and record them as linearizable"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--operations", type=int, default=OPERATIONS)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="taskquorum-linear-", dir="/var/tmp") as directory:
        try:
            counts = record(arguments.seed, Path(directory), arguments.operations, STALE if arguments.stale else "")
        except Violation as violation:
            print(f"rejected:\n{violation}")
            return 0 if arguments.stale else 1
        print(f"linearizable: {counts}")
        return 1 if arguments.stale else 0


if __name__ == "__main__":
    raise SystemExit(main())
