"""Simulates a power loss on one or all nodes under load, optionally after a pause and with torn writes.

Each node's data is on a lossy disk. Power is lost at a random moment, or exactly at a chosen write or sync. The disk then stops
responding, the processes are killed, and unsynced data is dropped or torn. After a restart, every acknowledged write must be on
every node exactly once. The shapes rotate with the seed, and all other choices are random.
"""

import itertools
import random
import signal
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.fault_suites.cluster import BUSY, SuiteCluster
from tests.fault_suites.lossy import LOSSES, LossyDisk
from tests.fault_suites.suite import Counts, RunOne, Suite
from tests.fault_suites.verify import Load, verify
from tests.support.cluster import Node

NODES = ("node-1", "node-2", "node-3")
# Which nodes lose power, and whether one of them is paused beforehand.
WHO = ("one", "all", "one paused", "all paused")
SHAPES = tuple(itertools.product(WHO, LOSSES))
# The (disk operation, path fragment) at which power is lost. `None` means immediately.
MOMENTS = (
    None,
    ("sync", "log/"),
    ("write", "log/"),
    ("sync", "witness"),
    ("sync", "state-"),
    ("write", "state-"),
    ("rename", ""),
)
FREEZE_S = 1.0


def cut(disks: Mapping[str, LossyDisk], victims: list[Node], loss: str, seed: int) -> dict[str, int]:
    """Kills the nodes and makes their disks lose unsynced data. Returns the summed counts that the disks report."""
    for node in victims:
        assert node.process is not None
        node.process.kill()
    total: dict[str, int] = {}
    for node in victims:
        # Threads that are blocked on the disk cannot exit until it responds. They run no more user code after that.
        disks[node.name].obey("kill")
    for number, node in enumerate(victims):
        assert node.process is not None
        node.process.wait(30)
        for name, value in disks[node.name].obey(f"lose {loss} {seed * 8 + number}").items():
            total[name] = total.get(name, 0) + value
    return total


def run_one(cluster: SuiteCluster, disks: Mapping[str, LossyDisk], seed: int) -> Counts:
    """Simulates one power loss and checks all writes after the restart."""
    who, loss = SHAPES[seed % len(SHAPES)]
    choice = random.Random(seed)
    run = f"power-{seed}"
    with Load(cluster, run, seed, clients=8, rate=400) as load:
        load.wait_for(choice.randrange(20, 120))
        nodes = list(cluster.nodes.values())
        victims = nodes if who.startswith("all") else [cluster.leader() if choice.random() < 0.5 else choice.choice(nodes)]
        if who.endswith("paused"):
            paused = choice.choice(victims)
            paused.process.send_signal(signal.SIGSTOP)
            # The other nodes continue, and elect a new leader if the paused node was the leader.
            load.wait_for(choice.randrange(10, 60))
            paused.process.send_signal(signal.SIGCONT)
        moment = choice.choice(MOMENTS)
        if moment is not None:
            operation, path = moment
            trigger = disks[choice.choice(victims).name]
            trigger.rule(operation, "freeze", path, skip=choice.randrange(0, 12), count=1)
            trigger.wait_frozen(FREEZE_S)
        lost = cut(disks, victims, loss, seed)
        for node in victims:
            node.start()
        cluster.wait_back()
        load.wait_for(20)
    counts = verify(cluster, load.ledger, run)
    return counts | {f"operations_{name}": lost[name] for name in ("lost", "kept", "torn")} | {"shape": f"{who}, {loss}"}


@contextmanager
def session(
    directory: Path, environment: Mapping[str, str] | None = None, settings: Mapping[str, int] = BUSY
) -> Iterator[RunOne]:
    """Shares one cluster on three lossy disks between all runs."""
    with ExitStack() as stack:
        disks = {name: stack.enter_context(LossyDisk(directory / f"disk-{name}")) for name in NODES}
        data = {name: disk.root / "data" for name, disk in disks.items()}
        cluster = stack.enter_context(SuiteCluster(directory / "cluster", len(NODES), environment, data, settings))
        stack.callback(_keep, directory, cluster, disks)
        yield lambda seed, _: run_one(cluster, disks, seed)


def _keep(directory: Path, cluster: SuiteCluster, disks: Mapping[str, LossyDisk]) -> None:
    """Copies the contents of the disks before they are unmounted, so that a failed run can be debugged."""
    cluster.kill_all()
    for name, disk in disks.items():
        disk.obey("kill")
        disk.obey(f"save {directory / 'kept' / name}")


SUITE = Suite(name="power", title="one or all nodes lose power under load", full=200, cut=6, session=session)
