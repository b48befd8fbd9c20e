"""Agents that poll are fenced and keep their leases in the same way as agents that read a stream.

The shapes `zombie` and `clock` are those of the suite `agents`. In `failover`, the leader is killed while a polling agent works
through a queue, and every task must complete once. All other suites use the stream.
"""

from functools import partial
from pathlib import Path
from typing import Any

from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.raw_agent import RawAgent
from tests.fault_suites.suite import Counts, Suite
from tests.fault_suites.suites import agents
from tests.support.waiting import until

TASKS = 24


def failover(cluster: SuiteCluster, seed: int, workdir: Path) -> Counts:
    """Kills the leader while an agent that polls it holds tasks. The agent sends its results in its polls."""
    run, leader = f"failover-{seed}", cluster.leader()
    agent = RawAgent([leader, *(node for node in cluster.nodes.values() if node is not leader)], run, run, slots=4)
    agent.register()
    agents.submit(leader, run, count=TASKS)
    accepted: dict[str, Any] = {}

    def work() -> bool:
        results = [{"task_id": task_id, "epoch": epoch, "status": "completed", "result": epoch} for task_id, epoch in agent.held]
        if results and leader.alive and len(accepted) >= TASKS // 3:
            leader.kill()
        agent.held.clear()
        answer = agent.poll(200, results)
        accepted.update({item["task_id"]: item["epoch"] for item in answer["results"] if item["accepted"]})
        if "gone" in answer:
            agent.register()
        return len(accepted) == TASKS

    until(work, "every task completes", 2 * agents.END_S)
    cluster.restart(leader)
    agents.judge(cluster, accepted)
    return {"tasks": TASKS, "kills": 1}


SHAPES = {"clock": partial(agents.clock, kind=RawAgent), "zombie": partial(agents.zombie, kind=RawAgent), "failover": failover}

SUITE = Suite(
    name="polling",
    title="agents that poll: late results, kills and wrong clocks",
    full=100,
    cut=2,
    session=partial(agents.session, shapes=SHAPES),
)
