"""Runs `examples/research_desk.py` while its agent is killed repeatedly."""

import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from taskquorum import Client
from tests.support.cluster import Cluster
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

EXAMPLE = Path(__file__).parents[3] / "examples" / "research_desk.py"
CALLS = 3 + 9 * 3 + 2
KILLS = 3
SLOTS = 2


@pytest.mark.short_leases
@pytest.mark.slow
def test_the_desk_survives_its_agents_and_pays_recorded_calls_once(cluster: Cluster, tmp_path: Path) -> None:
    """The only agent is killed after 8, 16 and 24 calls. The report is still written once, and the budget adds up."""
    bill = tmp_path / "bill"
    bill.touch()
    agent = Process([sys.executable, str(EXAMPLE), "work", str(tmp_path), cluster.servers])
    command = [sys.executable, str(EXAMPLE), "ask", "Why do bees dance?", cluster.servers]
    with ExitStack() as stack:
        stack.enter_context(agent)
        asking = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        stack.callback(asking.kill)
        for calls in range(8, 8 * KILLS + 1, 8):
            until(lambda calls=calls: len(bill.read_text().splitlines()) >= calls, f"{calls} calls are billed", 60)
            agent.kill()
            agent.start()
        printed, _ = asking.communicate("y\n", timeout=90)
    assert asking.returncode == 0 and "'findings': 9" in printed and "'published': True" in printed
    assert len((tmp_path / "report").read_text().splitlines()) == 1
    with Client(cluster.servers) as client:
        top = printed.split()[0]
        tasks = [client.get(top), *(client.get(child["id"]) for child in client.list(parent=top).items)]
        calls = [(task.id, step) for task in tasks for step in client.steps(task.id) if step["name"] == "model"]
        tokens = client.budget("desk")["units"]["tokens"]
    recorded = Counter(f"{task} {step['epoch']} {step['cost']['tokens']}" for task, step in calls)
    billed = Counter(bill.read_text().splitlines())
    assert recorded.total() == CALLS and recorded <= billed and (billed - recorded).total() <= KILLS * SLOTS
    assert sum(task["retry_count"] for task in tasks) > 0, "at least one kill must interrupt a task"
    settled = sum(step["cost"]["tokens"] for _, step in calls)
    unrecorded = sum(task["steps"]["cost_unrecorded"].get("tokens", 0) for task in tasks)
    # An attempt lost before the task's first step is charged the task's estimate, which is a multiple of 200 and at most 600.
    rest = tokens["spent"] - settled - unrecorded
    assert tokens["reserved"] == 0 and rest % 200 == 0 and 0 <= rest <= KILLS * SLOTS * 600
