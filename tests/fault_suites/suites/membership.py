"""Adds, removes and replaces nodes under load and `kill -9`, and checks that no acknowledged write is lost or duplicated.

Each run starts with three voters and makes a few membership changes in random order. To replace a node, the suite kills it, wipes
its disk and runs `cluster replace`. During each change, a random node is killed and restarted. At the end, no change may be
pending, and every node must be a voter that has each acknowledged write exactly once.
"""

import json
import random
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

from taskquorum.common.process import child_environment
from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.suite import Counts, Suite, Violation
from tests.fault_suites.verify import Load, verify
from tests.support.cluster import Node
from tests.support.waiting import until

STEPS = 4
REMOVED_CODE = 3
# Time limit of one change. It allows for a killed node and a busy machine.
CHANGE_S = 120
SHAPES = ("replace", "add", "remove")


class Changes:
    """Performs and counts the membership changes of one run."""

    def __init__(self, cluster: SuiteCluster, seed: int) -> None:
        self.cluster = cluster
        self.choice = random.Random(seed)
        self.made: Counts = {"replaced": 0, "added": 0, "removed": 0, "killed": 0}
        self.slowest_s = 0.0
        self._next = len(cluster.nodes) + 1

    def step(self, kind: str) -> None:
        """Completes one membership change, with a node killed at a random point."""
        began = time.monotonic()
        {"replace": self._replace, "add": self._add, "remove": self._remove}[kind]()
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    def _members(self) -> list[Node]:
        return list(self.cluster.nodes.values())

    def _replace(self) -> None:
        """Wipes a random node's files and replaces it with a single command."""
        lost = self.choice.choice(self._members())
        lost.kill()
        self.cluster.wipe(lost)
        lost.start()
        self._change(lost, "replace", lost.name)
        self.made["replaced"] += 1

    def _add(self) -> None:
        name = f"node-{self._next}"
        self._next += 1
        node = self.cluster.join(name)
        self._change(node, "add", name, "--address", self.cluster.raft[name])
        self.made["added"] += 1

    def _remove(self) -> None:
        """Removes a random node, which may be the leader. Adds a node first if fewer than three would remain."""
        if len(self.cluster.nodes) <= 3:
            self._add()
        leaving = self.choice.choice(self._members())
        self._change(leaving, "remove", leaving.name)
        code = leaving.wait_ended()
        if code != REMOVED_CODE:
            raise Violation(
                f"the removed node {leaving.name} exited with code {code}, expected {REMOVED_CODE}:\n{leaving.log_tail()}"
            )
        self.cluster.forget(leaving)
        self.made["removed"] += 1

    def _change(self, subject: Node, *arguments: str) -> None:
        """Runs a `cluster` command while another node is killed and restarted. Retries until the command reports `done`."""
        victim = self.choice.choice([node for node in self._members() if node is not subject])
        delay_s = self.choice.uniform(0.0, 1.5)
        killer = threading.Timer(delay_s, self._kill_and_restart, (victim,))
        # With fewer than five nodes, a wiped node plus a killed node would break the quorum, so kill after the change.
        together = arguments[0] == "replace" and len(self.cluster.nodes) < 5
        if not together:
            killer.start()
        deadline = time.monotonic() + CHANGE_S
        answer: dict[str, Any] = {}
        while not answer.get("done"):
            if time.monotonic() > deadline:
                raise Violation(
                    f"`cluster {' '.join(arguments)}` did not finish within {CHANGE_S} s. The last response was {answer}"
                )
            answer = self._ask(*arguments)
        if together:
            killer.start()
        killer.join()
        nodes = [node for node in self._members() if node is not subject or arguments[0] != "remove"]
        until(lambda: all(node.ready() for node in nodes), "all members are ready", CHANGE_S)
        self.made["killed"] += 1

    def _ask(self, *arguments: str) -> dict[str, Any]:
        servers = ",".join(node.url for node in self._members())
        line = [sys.executable, "-m", "taskquorum", "cluster", *arguments, "--json", "--wait", "20", "--server", servers]
        ended = subprocess.run(line, capture_output=True, text=True, timeout=120, env=child_environment(), check=False)
        if ended.returncode == 0 or ended.stdout.strip():
            shown: dict[str, Any] = json.loads(ended.stdout)
            return shown
        gone = arguments[0] == "remove" and "404" in ended.stderr
        return {"done": gone, "progress": ended.stderr[-300:]}

    def _kill_and_restart(self, victim: Node) -> None:
        victim.kill()
        victim.start()


def run_one(seed: int, workdir: Path) -> Counts:
    """Makes `STEPS` membership changes. The kind of the first change rotates with the seed."""
    run = f"membership-{seed}"
    shape = SHAPES[seed % len(SHAPES)]
    with SuiteCluster(workdir) as cluster:
        changes = Changes(cluster, seed)
        kinds = [shape] + [changes.choice.choice(SHAPES) for _ in range(STEPS - 1)]
        with Load(cluster, run, seed, clients=4, rate=100) as load:
            load.wait_for(30)
            for kind in kinds:
                changes.step(kind)
                load.wait_for(20, 60)
        counts = verify(cluster, load.ledger, run)
        _at_rest(cluster)
    return counts | changes.made | {"shape": shape, "slowest_s_max": round(changes.slowest_s, 1)}


def _at_rest(cluster: SuiteCluster) -> None:
    """Checks that the members are exactly the running nodes, that all of them vote, and that no change is pending."""
    found = cluster.leader().call("GET", "/cluster/status").body
    names = {node["node_id"] for node in found["nodes"]}
    membership = found["membership"]
    if names != set(cluster.nodes) or set(membership["voters"]) != names or membership["joint"] or membership["changes"]:
        raise Violation(
            f"the running nodes {sorted(cluster.nodes)} must be the voters with no change pending, got {json.dumps(membership)}"
        )


SUITE = Suite(
    name="membership", title="nodes are added, removed and replaced under load and `kill -9`", full=100, cut=1, run_one=run_one
)
