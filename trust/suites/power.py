"""Power loss: of one node or of all at once, under load, with pauses before it, and with torn writes.

Each node's data lies on a lossy disk. The power goes at a random moment, or exactly at a chosen write or sync: the disk
answers nothing from there on, the processes are killed, and what was not synced is dropped or torn. Then they start again,
and every acknowledged write must be on every node exactly once. Seeds give the shape in turn and everything else by chance.
"""

import itertools
import random
import signal
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from testkit.cluster import Node
from trust.cluster import BUSY, SuiteCluster
from trust.lossy import LOSSES, LossyDisk
from trust.suite import Counts, RunOne, Suite
from trust.verify import Load, verify

NODES = ("node-1", "node-2", "node-3")
# Who loses power, after a pause or not.
WHO = ("one", "all", "one paused", "all paused")
SHAPES = tuple(itertools.product(WHO, LOSSES))
# At which operation the power goes; `None` is at once.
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
    """The power of these nodes goes: they die, then their disks settle what is lost. Sums of what was."""
    for node in victims:
        assert node.process is not None
        node.process.kill()
    total: dict[str, int] = {}
    for node in victims:
        # Its threads may wait for the disk; they end when it answers, and run no code any more.
        disks[node.name].obey("kill")
    for number, node in enumerate(victims):
        assert node.process is not None
        node.process.wait(30)
        for name, value in disks[node.name].obey(f"lose {loss} {seed * 8 + number}").items():
            total[name] = total.get(name, 0) + value
    return total


def run_one(cluster: SuiteCluster, disks: Mapping[str, LossyDisk], seed: int) -> Counts:
    """One loss of power."""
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
            # The others go on, with a new leader if it was the leader that sleeps.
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
    """Three lossy disks and a cluster on them, for many losses."""
    with ExitStack() as stack:
        disks = {name: stack.enter_context(LossyDisk(directory / f"disk-{name}")) for name in NODES}
        data = {name: disk.root / "data" for name, disk in disks.items()}
        cluster = stack.enter_context(SuiteCluster(directory / "cluster", len(NODES), environment, data, settings))
        stack.callback(_keep, directory, cluster, disks)
        yield lambda seed, _: run_one(cluster, disks, seed)


def _keep(directory: Path, cluster: SuiteCluster, disks: Mapping[str, LossyDisk]) -> None:
    """Copies the disks out before they are unmounted: they are what a bad run is studied by."""
    cluster.kill_all()
    for name, disk in disks.items():
        disk.obey("kill")
        disk.obey(f"save {directory / 'kept' / name}")


SUITE = Suite(name="power", title="one or all nodes lose power under load", full=200, cut=6, session=session)
