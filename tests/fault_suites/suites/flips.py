"""Corrupts one node's files by flipping bits, truncating, deleting or restoring old copies, and then asks the node to lead.

Three nodes accept writes. One of them is stopped, damaged and restarted, and leadership is transferred to it. The node must
report the damage, unless the bytes were harmless (padding, or a file that is deleted at startup). It must never lead while it
lacks an acknowledged write. At the end, all three nodes must agree on every row.

Each run damages one class of data in one way. The count `flips` is the number of damaged locations. Run `python -m
tests.fault_suites.suites.flips` to print the recorded figures by class.
"""

import json
import random
import re
import shutil
import signal
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.fault_suites import results
from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.fault_suites.verify import Load, verify
from tests.support.cluster import Node
from tests.support.waiting import until

# Number of bits to flip in one run.
FLIPS = 12
# Time limit from the restart until the node is ready, including any repair.
REPAIR_S = 60.0
# Maximum number of starts for a node that keeps exiting and asking to be restarted.
STARTS_MAX = 4
# Keep the log short and flush often, so that repairs need snapshots and not only old log entries.
SETTINGS = "[node]\nkeep_entries = 100\nflush_dirty_ms = 300\n"
# Matches the log lines in which a node reports damage. Operators search for the same words.
SAID = re.compile(r"damage was found: (.*)|has fenced itself: (.*)|this node stops: (.*)")


@dataclass(frozen=True)
class Place:
    """A byte range of a file that can be damaged."""

    path: Path
    first: int
    end: int


def files(*patterns: str) -> Callable[[Path], list[Place]]:
    """Returns a function that finds the non-empty files that match the patterns."""

    def find(data: Path) -> list[Place]:
        found = sorted({path for pattern in patterns for path in data.glob(pattern) if path.is_file() and path.stat().st_size})
        return [Place(path, 0, path.stat().st_size) for path in found]

    return find


def frames(kind: int) -> Callable[[Path], list[Place]]:
    """Returns a function that finds the newest frames of one kind (rust/codec/src/frame.rs) in the log's files."""
    mark = re.compile(rb"(?s)(.{4})" + bytes([kind, 1, 0, 0]) + rb".{4}")

    def find(data: Path) -> list[Place]:
        found = []
        for path in sorted([*data.glob("log/*.log"), *data.glob("log/*.sst")]):
            raw = path.read_bytes()
            for match in mark.finditer(raw):
                length = struct.unpack("<I", match[1])[0]
                if 0 < length < 1 << 16 and match.start() + 12 + length <= len(raw):
                    found.append(Place(path, match.start(), match.start() + 12 + length))
        return found[-20:]

    return find


CLASSES: dict[str, Callable[[Path], list[Place]]] = {
    "entry": frames(1),
    "hard state": frames(2),
    "log base": frames(3),
    "identity record": frames(4),
    "log write-ahead": files("log/*.log"),
    "log table": files("log/*.sst"),
    "log manifest": files("log/MANIFEST-*", "log/CURRENT", "log/OPTIONS-*", "log/IDENTITY"),
    "state table": files("state-*/*.sst"),
    "state manifest": files("state-*/MANIFEST-*", "state-*/CURRENT", "state-*/OPTIONS-*", "state-*/IDENTITY"),
    "witness": files("witness"),
    "identity file": files("identity"),
    "snapshot": files("snapshots/*/*"),
}
# The paths that the mode `older` restores together, for classes that consist of several files.
WHOLE = {"log": ("log",), "state": ("state-*",), "directory": ("log", "state-*", "witness", "identity", "snapshots")}
MODES = ("flip", "flip", "flip", "flip", "half", "zero", "lost", "older")


def flip(choice: random.Random, places: list[Place]) -> list[str]:
    """Flips one bit in each of several places."""
    done = []
    for _ in range(FLIPS):
        place = choice.choice(places)
        at, bit = choice.randrange(place.first, place.end), choice.randrange(8)
        with place.path.open("r+b") as file:
            file.seek(at)
            byte = file.read(1)[0]
            file.seek(at)
            file.write(bytes([byte ^ 1 << bit]))
        done.append(f"{place.path.name}@{at}.{bit}")
    return done


def cut(choice: random.Random, places: list[Place], mode: str) -> list[str]:
    """Truncates one file to half its size or to zero, or deletes it."""
    path = choice.choice(places).path
    if mode == "lost":
        path.unlink()
    else:
        with path.open("r+b") as file:
            file.truncate(path.stat().st_size // 2 if mode == "half" else 0)
    return [f"{path.name} {mode}"]


def set_back(data: Path, older: Path, patterns: tuple[str, ...]) -> list[str]:
    """Replaces files or directories with their older copies."""
    done = []
    for pattern in patterns:
        for path in data.glob(pattern):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        for path in older.glob(pattern):
            shutil.copytree(path, data / path.name) if path.is_dir() else shutil.copy2(path, data / path.name)
            done.append(f"{path.name} older")
    return done


class Run:
    """One run on a shared cluster."""

    def __init__(self, cluster: SuiteCluster, seed: int, workdir: Path) -> None:
        self.cluster = cluster
        self.name = f"flips-{seed}"
        self.seed = seed
        self.choice = random.Random(seed)
        self.older = workdir / "older"
        self.victim: Node = list(cluster.nodes.values())[seed % 3]
        self.data = cluster.data[self.victim.name]
        self.mode = MODES[seed % len(MODES)]
        self.kind = list(CLASSES)[self.choice.randrange(len(CLASSES))]
        if self.mode == "older":
            self.kind = ("witness", "log", "state", "directory")[self.choice.randrange(4)]
        self.seen = 0

    def run(self) -> Counts:
        """Applies load, damages and restarts the node, asks it to lead, and checks the result."""
        if self.mode == "older":
            self._copy()
        with Load(self.cluster, self.name, self.seed, clients=4) as load:
            load.wait_for(40)
            if self.kind == "snapshot":
                self.victim.try_call("POST", "/cluster/snapshot", {}, timeout_s=10)
            self.victim.kill(self.choice.choice([signal.SIGKILL, signal.SIGTERM]))
            load.wait_for(10)
        damaged = self._damage()
        self.seen = self.victim.log.stat().st_size
        aside = set(self.data.glob("damaged-*"))
        self._start_until_ready()
        self._ask_to_lead()
        said = self._verify_rows()
        counts = verify(self.cluster, load.ledger, self.name, REPAIR_S)
        self._check_kept(said, aside)
        shown = {"shape": f"{self.kind}, {self.mode}", "flips": len(damaged), "said": int(bool(said)), "harmless": int(not said)}
        return counts | shown

    def _copy(self) -> None:
        """Stops the node, copies its files for later use as the older version, and restarts it."""
        self.victim.kill(signal.SIGTERM)
        shutil.copytree(self.data, self.older, ignore=shutil.ignore_patterns("damaged-*", "LOCK"))
        self.cluster.restart(self.victim)

    def _damage(self) -> list[str]:
        if self.mode == "older":
            return set_back(self.data, self.older, WHOLE.get(self.kind, (self.kind,)))
        places = CLASSES[self.kind](self.data)
        if not places:
            return []
        return flip(self.choice, places) if self.mode == "flip" else cut(self.choice, places, self.mode)

    def _start_until_ready(self) -> None:
        """Starts the node until it becomes ready. A node that exits is restarted, but it must have logged the reason."""
        for _ in range(STARTS_MAX):
            self.victim.start()
            try:
                until(self._ready_or_ended, f"{self.victim.name} is ready or exits", REPAIR_S)
            except TimeoutError as error:
                raise Violation(f"{error}. Its log ends with:\n{self.victim.log_tail()}") from error
            if self.victim.alive:
                return
            if not self._said():
                raise Violation(f"{self.victim.name} exited without logging the reason:\n{self.victim.log_tail()}")
        raise Violation(f"{self.victim.name} exited {STARTS_MAX} times without becoming ready:\n{self.victim.log_tail()}")

    def _ready_or_ended(self) -> bool:
        try:
            return self.victim.ready()
        except RuntimeError:
            return True

    def _ask_to_lead(self) -> None:
        """Requests a leadership transfer to the damaged node. The later checks run whether or not the transfer succeeds."""
        with_leader = until(self.cluster.leader_now, "a leader is elected", REPAIR_S)
        with_leader.try_call("POST", "/cluster/transfer-leader", {"to": self.victim.name}, timeout_s=5)
        until(self.cluster.leader_now, "a leader is elected after the transfer", REPAIR_S)

    def _verify_rows(self) -> list[str]:
        """Repeats a full verification until all nodes agree, and returns the damage that the node reported.

        The verification itself may be the first operation to detect the damage.
        """

        def agreed() -> bool:
            if not self.victim.alive:
                self.victim.start()
                until(self.victim.ready, f"{self.victim.name} is ready again", REPAIR_S)
            node = self.cluster.leader_now()
            answer = node and node.try_call("POST", "/cluster/verify", {"timeout_ms": 5000}, timeout_s=10)
            return bool(answer and answer.status == 200 and answer.body["agrees"] and len(answer.body["nodes"]) == 3)

        try:
            until(agreed, "all nodes agree about all rows", REPAIR_S)
        except TimeoutError as error:
            raise Violation(
                f"{error}; {self._views()}; the log of {self.victim.name} ends with:\n{self.victim.log_tail()}"
            ) from error
        return self._said()

    def _views(self) -> str:
        """Returns a JSON summary of the cluster status as each node reports it."""
        shown = ("leader", "node_role", "term", "applied_index", "quorum", "fenced", "writes_stopped", "waiting", "alerts")
        views = {}
        for node in self.cluster.nodes.values():
            answer = node.try_call("GET", "/cluster/status")
            body = answer.body if answer is not None else {}
            verified = body.get("verification") or {}
            agrees = {item["node_id"]: item["agrees"] for item in verified.get("nodes", ())}
            views[node.name] = {name: body.get(name) for name in shown} | {"verified": [verified.get("index"), agrees]}
        return json.dumps(views)

    def _said(self) -> list[str]:
        with self.victim.log.open("rb") as log:
            log.seek(self.seen)
            text = log.read().decode(errors="replace")
        return [next(filter(None, match)) for match in SAID.findall(text)]

    def _check_kept(self, said: list[str], before: set[Path]) -> None:
        """Checks that the node named the damaged files and set them aside with a reason. Then deletes them to save disk space."""
        kept = set(self.data.glob("damaged-*")) - before
        for path in kept:
            if not (path / "REASON").exists():
                raise Violation(f"{path} has no REASON file that explains why it was kept")
            shutil.rmtree(path)
        unnamed = [text for text in said if not re.search(r"log|witness|identity|state|hash|\.sst|MANIFEST", text)]
        if unnamed:
            raise Violation(f"{self.victim.name} reported damage without naming the file: {unnamed[0]}")


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster between runs. It is replaced after a violation."""
    cluster = SuiteCluster(directory)
    cluster.configure(SETTINGS)
    with cluster:
        yield lambda seed, workdir: Run(cluster, seed, workdir).run()


SUITE = Suite(
    name="flips",
    title="one node's files are corrupted, truncated, deleted or replaced by older copies",
    full=700,
    cut=4,
    session=session,
)


def main() -> None:
    """Prints the recorded figures by class of data and kind of damage."""
    totals: dict[str, Counter[str]] = {}
    good: list[dict[str, Any]] = [line for line in results.lines(results.OUT, SUITE.name) if line["result"] == "ok"]
    for line in good:
        counts = line["counts"]
        totals.setdefault(counts["shape"], Counter()).update({k: v for k, v in counts.items() if isinstance(v, int)})
    for shape, counts in sorted(totals.items()):
        print(f"{shape:32} {counts['flips']:5} flips, {counts['said']:3} reported, {counts['harmless']:3} harmless")
    whole = sum(totals.values(), Counter())
    print(f"{len(good)} runs, {whole['flips']} flips, {whole['lost']} lost, {whole['doubled']} doubled")


if __name__ == "__main__":
    main()
