"""Kills a process in each phase of a job whose plan is repaired four times."""

import sys
from pathlib import Path

import pytest

from taskquorum import Client, Task
from tests.support.process import Process, stop_all
from tests.support.waiting import TIMEOUT_S, until

pytestmark = [pytest.mark.cluster, pytest.mark.short_leases]

PHASES = ["plan0", "plan1", "plan2", "plan3", "a", "bad", "plan4", "b"]
PROGRAM = Path(__file__).with_name("planning_agent.py")


@pytest.mark.parametrize("victim", ["supervisor", "worker", "leader"])
@pytest.mark.slow_cases
def test_no_recorded_call_is_paid_again(cluster, tmp_path, victim):
    agents = {
        role: Process([sys.executable, str(PROGRAM), role, cluster.servers, str(tmp_path)], tmp_path / f"{role}.log")
        for role in ("supervisor", "worker")
    }
    with Client(cluster.servers) as client:
        client.publish_task_type("port", input_schema={"type": "object", "properties": {"file": {"type": "string"}}})
        try:
            for agent in agents.values():
                agent.start()
            job = client.submit(Task("migrate"))
            for phase in PHASES:
                until((tmp_path / f"{phase}.reached").exists, f"the job has reached {phase}")
                process = cluster.leader() if victim == "leader" else agents[victim]
                process.kill()
                (tmp_path / f"{phase}.released").touch()
                process.start()
                cluster.wait_ready()
            assert client.wait(job.id, timeout_s=TIMEOUT_S).result == {"b": ["b", "a"]}
        finally:
            stop_all(agents.values())
    assert (tmp_path / "calls").read_text().split() == PHASES
