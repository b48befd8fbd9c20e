"""Kills nodes and agents with SIGKILL under load, and checks that no acknowledged write is lost and that work resumes in time.

The time limits leave room for a loaded machine. Run `pytest -s` to see the measured times.
"""

import random
import sys
import threading
import time
import uuid
from functools import partial

import pytest

from tests.support.cluster import Cluster, Node
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3


class Writer:
    """Submits tasks continuously to random nodes from several threads, and records which submits were acknowledged."""

    def __init__(self, cluster: Cluster, threads: int = 2) -> None:
        self.cluster = cluster
        self.acked: list[str] = []
        self.acked_at: list[float] = []
        self.lock = threading.Lock()
        self.stop = threading.Event()
        self.threads = [threading.Thread(target=self._run, args=(seed,)) for seed in range(threads)]

    def __enter__(self) -> Writer:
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
        """Waits until `more` additional writes have been acknowledged."""
        wanted = len(self.acked) + more
        until(lambda: len(self.acked) >= wanted, f"{more} writes are acknowledged")

    def after(self, moment: float) -> float | None:
        """Returns the time of the first acknowledgement after `moment`, or None if there is none yet."""
        with self.lock:
            return min((at for at in self.acked_at if at > moment), default=None)


def missing(node: Node, ids: list[str]) -> list[str]:
    """Returns the task ids that a linearizable read on the node does not find."""

    def status_of(task: str) -> int | None:
        """Returns None for a 503, which only means that an election is in progress."""
        status = node.call("GET", f"/tasks/distributed/{task}", timeout_s=20).status
        return None if status == 503 else status

    return [task for task in ids if until(partial(status_of, task), f"{node.name} serves reads") != 200]


def run_kills(cluster: Cluster, kills: int, seed: int) -> tuple[int, int]:
    """Kills and restarts a random node `kills` times under load. Returns the numbers of acknowledged and of lost writes."""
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


@pytest.mark.slow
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


def test_writes_resume_after_the_leader_is_killed(cluster: Cluster) -> None:
    leader = cluster.leader()
    with Writer(cluster) as writer:
        until(lambda: len(writer.acked) > 20, "writes are acknowledged")
        killed = leader.kill()
        # Responses that were in flight at the kill can still arrive, so measure the first acknowledgement after the election.
        until(lambda: (successor := cluster.leader_now()) is not None and successor is not leader, "a new leader")
        elected = time.monotonic()
        first = until(lambda: writer.after(elected), "writes are accepted again")
    print(f"writes are accepted again {first - killed:.2f} s after the leader was killed")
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

    until(agree, "all nodes have the same applied index")
    assert False not in hashes, "no replica may differ"


@pytest.mark.slow
def test_a_wiped_node_waits_to_be_replaced_and_reports_it(cluster: Cluster) -> None:
    """A node with an empty data directory must not vote in an existing cluster. It stays unready while the others serve."""
    node = cluster.follower()
    task = node.call("POST", "/tasks/distributed", {"task_type": "t"}).body["id"]
    node.kill()
    cluster.wipe(node)
    node.start()
    until(
        lambda: (answer := node.try_call("GET", "/readyz")) and "replace" in answer.body["detail"],
        "the node has found the cluster",
    )
    leader = cluster.leader()
    for _ in range(20):
        assert leader.call("POST", "/tasks/distributed", {"task_type": "t"}).status == 202
    answer = node.call("GET", "/readyz")
    assert answer.status == 503, "the node must not become ready by itself"
    assert f"taskquorum cluster replace {node.name}" in answer.body["detail"], "the message must name the remedy"
    assert leader.call("GET", f"/tasks/distributed/{task}").status == 200
    until(lambda: f"{node.name} is not ready: cluster" in node.log_tail(), "the node logs why it is not ready")


def agent_process(cluster: Cluster, name: str) -> Process:
    """Returns an agent process that serves the task types of `taskquorum.demo.basic`."""
    command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent"]
    command += ["--id", name, "--slots", "1", "--capability", "basic=1", "--server", cluster.servers]
    return Process(command, cluster.directory / f"{name}.log")


@pytest.mark.short_leases
def test_a_killed_agents_task_runs_elsewhere(cluster: Cluster) -> None:
    """The agent running a long task is killed. After its lease expires, the other agent runs the task with a higher epoch."""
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
        until(
            lambda: state()["assigned_agent_id"] == other and state()["status"] == "running", "the task runs on the other agent"
        )
        print(f"the task runs on another agent {time.monotonic() - killed:.2f} s after its agent was killed")
        assert time.monotonic() - killed < 10
        assert state()["epoch"] > before["epoch"]
        until(lambda: state()["status"] == "completed", "the task completes")
        assert state()["retry_count"] == 1


def test_a_result_with_the_wrong_epoch_is_rejected(shared: Cluster) -> None:
    """A result with the wrong epoch gets 409. Reporting the same valid result twice gets 200 both times."""
    node, leader = shared.follower(), shared.leader()
    epoch = node.call("POST", "/agents", {"id": "manual", "task_types": ["manual"]}).body["agent_epoch"]
    task = leader.call("POST", "/tasks/distributed", {"task_type": "manual"}).body["id"]
    poll = {"agent_epoch": epoch, "poll_seq": 1, "held": [], "results": [], "progress": [], "max": 1, "wait_ms": 5000}
    assigned = until(lambda: node.call("POST", "/agents/manual/poll", poll).body["assignments"], "the task is assigned")[0]
    assert assigned["task_id"] == task
    done = {"agent_id": "manual", "epoch": assigned["epoch"], "result": {"ok": True}}
    stale = leader.call("POST", f"/tasks/{task}/complete", {**done, "epoch": assigned["epoch"] + 1})
    assert stale.status == 409, stale.raw
    assert leader.call("POST", f"/tasks/{task}/complete", done).status == 200
    assert node.call("POST", f"/tasks/{task}/complete", done).status == 200
    assert node.call("GET", f"/tasks/{task}/result").body == {"ok": True}
