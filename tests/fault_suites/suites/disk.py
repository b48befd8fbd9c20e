"""Injects disk faults on a minority of nodes: EIO, ENOSPC, short writes, and delays from 100 ms to 5 s.

After a failed write or sync, a node must stop without retrying and log a message that names the file, while the other nodes
continue. The suite then restarts the node. After a failed sync it also simulates a power loss, to check that the node did not
rely on the unsynced data. Short writes must be completed, and a slow disk must not stop any node.

Other seeds stall or slow down disks while SDK agents work, with the checks in tests/fault_suites/slow_disks.py.
"""

import random
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.fault_suites import slow_disks
from tests.fault_suites.cluster import BUSY, SuiteCluster
from tests.fault_suites.lossy import LossyDisk
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.fault_suites.suites.power import NODES, cut
from tests.fault_suites.verify import Load, verify

# Each shape is (operation, action, whether the node must stop).
SHAPES = (
    ("sync", "error=EIO", True),
    ("write", "error=EIO", True),
    ("write", "error=ENOSPC", True),
    ("write", "short", False),
    ("short, then full", "", True),
    ("sync", "delay", False),
    ("write", "delay", False),
)
# Path fragments that select the files to fail: the log's WAL and tables, the witness, any table, or any numbered file. RocksDB's
# text log is left out, because a failure to write it does not stop the node.
PATHS = ("log/0", "log/0", "witness", ".sst", "/0")
# Only one caller syncs these files, so a second failed sync would prove that the node retried.
ONE_CALLER = ("log/0", "witness")
# Time limit for the node to trigger the injected fault. Exceeding it is an error of the suite, since nothing was tested.
HIT_S = 60.0
# Time limit from the fault until the node exits.
STOP_S = 20.0
# A cluster with one slow disk must acknowledge `GO_ON` writes within `GO_ON_S` seconds.
GO_ON, GO_ON_S = 60, 20.0
SAYS = ("this node stops", "cannot")
# Seeds repeat in cycles. A cycle runs each of `SHAPES` once, then each shape with agents, and then `SHAPES` until it ends.
CYCLE = 5 * len(SHAPES)


def inject(disk: LossyDisk, shape: tuple[str, str, bool], path: str, choice: random.Random) -> None:
    """Adds the fault injection rules for a shape to the disk."""
    operation, action, _ = shape
    skip = choice.randrange(0, 6)
    if operation == "short, then full":
        # A full disk accepts the part of a write that fits, and then rejects all further writes.
        disk.rule("write", "short", path, skip=skip, count=1)
        disk.rule("write", "error=ENOSPC", path)
    elif action == "delay":
        disk.rule(operation, f"delay={choice.choice((100, 250, 1000, 2500, 5000))}", path)
    elif action == "short":
        disk.rule(operation, action, path, skip=skip, count=choice.randrange(1, 6))
    else:
        count = choice.choice((1, 1000))
        # ENOSPC must persist. If space were available again at once, RocksDB would correctly retry a compaction and continue.
        disk.rule(operation, action, path, skip=skip, count=1000 if action == "error=ENOSPC" else count)


def run_one(cluster: SuiteCluster, disks: Mapping[str, LossyDisk], seed: int) -> Counts:
    """Injects one disk fault on one node, and checks how the node reacts."""
    shape = SHAPES[seed % len(SHAPES)]
    name = f"{shape[0]} {shape[1]}".strip()
    choice = random.Random(seed)
    path = choice.choice(PATHS)
    run = f"disk-{seed}"
    counts: Counts = {}
    with Load(cluster, run, seed, clients=8, rate=300) as load:
        load.wait_for(30)
        leads = choice.random() < 0.5
        node = cluster.leader() if leads else choice.choice([n for n in cluster.nodes.values() if n is not cluster.leader()])
        disk = disks[node.name]
        said = len(node.log.read_text(errors="replace"))
        before = disk.obey("stats")["hits"]
        inject(disk, shape, path, choice)
        if not disk.wait_hits(before + 1, HIT_S):
            raise TimeoutError(f"{node.name} did not trigger the fault `{name}` on {path} within {HIT_S:g} s:\n{node.log_tail()}")
        began = time.monotonic()
        if shape[2]:
            try:
                node.wait_ended(STOP_S)
            except TimeoutError as error:
                raise Violation(f"{node.name} kept running after the fault `{name}` on {path}:\n{node.log_tail()}") from error
            counts["stop_s_max"] = round(time.monotonic() - began, 2)
            text = node.log.read_text(errors="replace")[said:]
            if not all(part in text for part in SAYS):
                raise Violation(f"{node.name} stopped without logging the reason:\n{text[-2000:]}")
            load.wait_for(20)
            counts["failures_max"] = disk.obey("stats")["hits"] - before
            if shape[0] == "sync" and path in ONE_CALLER and counts["failures_max"] != 1:
                raise Violation(f"{node.name} retried a failed sync of {path} ({counts['failures_max']} failures in total)")
            disk.obey("rules-clear")
            if shape[0] == "sync" or choice.random() < 0.3:
                cut(disks, [node], "clear", seed)
            node.start()
        else:
            load.wait_for(GO_ON, GO_ON_S)
            counts["hits"] = disk.obey("stats")["hits"] - before
            disk.obey("rules-clear")
            if not node.alive:
                raise Violation(f"{node.name} stopped although nothing failed:\n{node.log_tail()}")
        cluster.wait_back()
        load.wait_for(20)
    return verify(cluster, load.ledger, run) | counts | {"shape": name}


def shape_with_agents(seed: int) -> str | None:
    """Returns the seed's shape in `slow_disks.SHAPES`, or None if the seed runs one of `SHAPES`."""
    position = (seed - 1) % CYCLE - len(SHAPES)
    return slow_disks.SHAPES[position] if 0 <= position < len(slow_disks.SHAPES) else None


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster on three lossy disks between all runs without agents."""
    with ExitStack() as stack:
        disks = {name: stack.enter_context(LossyDisk(directory / f"disk-{name}")) for name in NODES}
        data = {name: disk.root / "data" for name, disk in disks.items()}
        cluster = stack.enter_context(SuiteCluster(directory / "cluster", len(NODES), None, data, BUSY))

        def run_seed(seed: int, workdir: Path) -> Counts:
            shape = shape_with_agents(seed)
            return run_one(cluster, disks, seed) if shape is None else slow_disks.run_shape(shape, seed, workdir)

        yield run_seed


SUITE = Suite(
    name="disk",
    title="failing and full disks on a minority; slow and stalled disks while agents work",
    full=500,
    cut=len(SHAPES) + len(slow_disks.SHAPES),
    session=session,
)
