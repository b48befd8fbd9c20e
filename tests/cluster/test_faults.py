"""Nodes and agents killed with SIGKILL under real work: nothing acknowledged is lost, everything goes on in time.

The bounds are those of the issue with room for a loaded machine; what was measured is printed (`pytest -s`).
"""

import random
import sys
import threading
import time
import uuid

import pytest

from testkit.cluster import Cluster, Node, until
from testkit.process import Process

pytestmark = pytest.mark.cluster


class Writer:
    """Threads that submit without pause to whatever node answers, and remember what was acknowledged."""

    def __init__(self, cluster: Cluster, threads: int = 2) -> None:
        self.cluster = cluster
        self.acked: list[str] = []
        self.acked_at: list[float] = []
        self.lock = threading.Lock()
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self._run, args=(seed,)) for seed in range(threads)]

    def __enter__(self) -> "Writer":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join(60)

    def _run(self, seed: int) -> None:
        choice = random.Random(seed)
        while not self.stop.is_set():
            node = choice.choice(self.cluster.alive or list(self.cluster.nodes.values()))
            task = str(uuid.uuid4())
            answer = node.try_call("POST", "/tasks/distributed", {"id": task, "task_type": "kept"}, 5.0)
            if answer is not None and answer.status == 202:
                with self.lock:
                    self.acked.append(task)
                    self.acked_at.append(time.monotonic())

    def wait_for(self, more: int) -> None:
        """Waits until so many more writes were acknowledged."""
        wanted = len(self.acked) + more
        until(lambda: len(self.acked) >= wanted, f"{more} writes are acknowledged")

    def after(self, moment: float) -> float | None:
        """The first acknowledgement later than a moment."""
        with self.lock:
            return min((at for at in self.acked_at if at > moment), default=None)


def missing(node: Node, ids: list[str]) -> list[str]:
    """The ids a node does not know (linearizable reads)."""
    return [task for task in ids if node.call("GET", f"/tasks/distributed/{task}", timeout_s=20).status != 200]


def run_kills(cluster: Cluster, kills: int, seed: int) -> tuple[int, int]:
    """Kills a random node `kills` times under load, each time after it recovered; (acknowledged, lost)."""
    choice = random.Random(seed)
    with Writer(cluster) as writer:
        for _ in range(kills):
            writer.wait_for(20)
            victim = choice.choice(list(cluster.nodes.values()))
            victim.kill()
            writer.wait_for(20)
            cluster.restart(victim)
    lost = {node.name: missing(node, writer.acked) for node in cluster.nodes.values()}
    return len(writer.acked), max(len(ids) for ids in lost.values())


def test_random_kills_lose_nothing(cluster: Cluster) -> None:
    acked, lost = run_kills(cluster, 4, seed=1)
    print(f"4 kills -9 under load: {acked} acknowledged, {lost} lost")
    assert acked > 100
    assert lost == 0


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_fifty_random_kills_lose_nothing(cluster: Cluster) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    acked, lost = run_kills(cluster, 50, seed)
    print(f"50 kills -9 under load (seed {seed}): {acked} acknowledged, {lost} lost")
    assert lost == 0, f"seed {seed}"


def test_writes_go_on_after_the_leader_was_killed(cluster: Cluster) -> None:
    leader = cluster.leader()
    with Writer(cluster) as writer:
        until(lambda: len(writer.acked) > 20, "writes are acknowledged")
        killed = leader.kill()
        # What was under way when it died may still be answered by its death; the new leader's first answer counts.
        until(lambda: (successor := cluster.leader_now()) is not None and successor is not leader, "a new leader")
        elected = time.monotonic()
        first = until(lambda: writer.after(elected), "writes are accepted again")
    print(f"leader kill -9 → writes accepted again: {first - killed:.2f} s")
    assert first - killed < 5
    assert missing(cluster.alive[0], writer.acked) == []


def test_all_nodes_killed_at_once_keep_every_acknowledged_task(cluster: Cluster) -> None:
    with Writer(cluster) as writer:
        until(lambda: len(writer.acked) > 100, "writes are acknowledged")
        for node in cluster.nodes.values():
            node.kill()
    cluster.start()
    for node in cluster.nodes.values():
        assert missing(node, writer.acked) == []
    hashes = set()

    def agree() -> bool:
        status = [node.call("GET", "/cluster/status").body for node in cluster.nodes.values()]
        hashes.update(item["state_hash"]["agrees"] for item in status)
        return len({item["applied_index"] for item in status}) == 1

    until(agree, "all nodes applied the same")
    assert False not in hashes, "no replica may differ"


def test_a_wiped_node_waits_and_says_so(cluster: Cluster) -> None:
    """An empty directory that meets an existing cluster must not vote: it is not ready, and the rest goes on."""
    node = cluster.follower()
    task = node.call("POST", "/tasks/distributed", {"task_type": "t"}).body["id"]
    node.kill()
    cluster.wipe(node)
    node.start()
    until(lambda: (answer := node.try_call("GET", "/readyz")) and "replace" in answer.body["detail"], "it met the cluster")
    leader = cluster.leader()
    for _ in range(20):
        assert leader.call("POST", "/tasks/distributed", {"task_type": "t"}).status == 202
    answer = node.try_call("GET", "/readyz")
    assert answer is not None and answer.status == 503, "it must not become ready by itself"
    assert f"taskquorum cluster replace {node.name}" in answer.body["detail"], "it names the command that takes it in"
    assert leader.call("GET", f"/tasks/distributed/{task}").status == 200
    until(lambda: f"{node.name} is not ready: cluster" in node.log_tail(), "the process says what it waits for")


def agent_process(cluster: Cluster, name: str) -> Process:
    """A real agent process that serves the types of `taskquorum.demo.basic`."""
    command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent"]
    command += ["--id", name, "--slots", "1", "--capability", "basic=1", "--server", cluster.servers]
    return Process(command, cluster.directory / f"{name}.log")


def test_a_killed_agents_task_runs_elsewhere(cluster: Cluster) -> None:
    """The agent that holds a long task dies; the other takes it over with a higher epoch after the lease ran out."""
    node = cluster.follower()
    with agent_process(cluster, "first") as first, agent_process(cluster, "second") as second:
        until(lambda: len(node.call("GET", "/agents").body["items"]) == 2, "both agents are registered")
        task = node.call("POST", "/tasks/distributed", {"task_type": "sleep", "task_data": {"seconds": 8}}).body["id"]

        def state() -> dict:
            return node.call("GET", f"/tasks/distributed/{task}").body

        until(lambda: state()["status"] == "running", "the task runs")
        before = state()
        (first if before["assigned_agent_id"] == "first" else second).kill()
        killed = time.monotonic()
        other = "second" if before["assigned_agent_id"] == "first" else "first"
        until(lambda: state()["assigned_agent_id"] == other and state()["status"] == "running", "it runs elsewhere")
        print(f"agent kill -9 → its task runs elsewhere: {time.monotonic() - killed:.2f} s")
        assert time.monotonic() - killed < 10
        assert state()["epoch"] > before["epoch"]
        until(lambda: state()["status"] == "completed", "it completes")
        assert state()["retry_count"] == 1


def test_a_stale_result_is_refused_with_the_holder(shared: Cluster) -> None:
    """A result with an old epoch gets 409; the same result twice gets 200."""
    node, leader = shared.follower(), shared.leader()
    epoch = node.call("POST", "/agents", {"id": "manual", "task_types": ["manual"]}).body["agent_epoch"]
    task = leader.call("POST", "/tasks/distributed", {"task_type": "manual"}).body["id"]
    poll = {"agent_epoch": epoch, "poll_seq": 1, "held": [], "results": [], "progress": [], "max": 1, "wait_ms": 5000}
    assigned = until(lambda: node.call("POST", "/agents/manual/poll", poll).body["assignments"], "it is assigned")[0]
    assert assigned["task_id"] == task
    done = {"agent_id": "manual", "epoch": assigned["epoch"], "result": {"ok": True}}
    stale = leader.call("POST", f"/tasks/{task}/complete", {**done, "epoch": assigned["epoch"] + 1})
    assert stale.status == 409, stale.raw
    assert leader.call("POST", f"/tasks/{task}/complete", done).status == 200
    assert node.call("POST", f"/tasks/{task}/complete", done).status == 200
    assert node.call("GET", f"/tasks/{task}/result").body == {"ok": True}
