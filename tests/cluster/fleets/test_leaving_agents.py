"""Tests agents that leave after a number of tasks or after being idle, and that are configured through the environment."""

import json
import sys

import pytest

from tests.support.agent_commands import WAIT_S, Commands, commands, patient_node  # noqa: F401 — they are fixtures.
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
# ruff: noqa: F811

WORK = """
import asyncio, os, pathlib
from taskquorum import Agent

async def work(ctx, data):
    folder = pathlib.Path(os.environ["FOLDER"])
    with open(folder / "started", "a") as started:
        print(ctx.task_id, file=started)
    if data == "fail":
        raise ValueError("asked to fail")
    if data == "wait for a signal":
        return await ctx.wait_for_signal(ctx.task_id)
    while data == "wait for the file" and not (folder / "go").exists():
        await asyncio.sleep(0.02)
    return ctx.attempt

if __name__ == "__main__":
    agent = Agent(slots=1, labels={"own": "kept", "zone": "code"})
    agent.add(os.environ["TYPE"], work)
    agent.run()
"""


@pytest.fixture(autouse=True)
def work_module(tmp_path):
    (tmp_path / "work.py").write_text(WORK)


def started(commands: Commands) -> list[str]:
    return commands.wait_for_file("started").split()


def test_single_task_agents_are_never_assigned_a_second_task(commands: Commands) -> None:
    ids = [commands.submit(idempotent=True) for _ in range(3)]
    for done in range(1, 4):
        agent = commands.start("agent", "work:work", "--tasks", "1", "--slots", "4")
        assert agent.wait_ended(WAIT_S) == 0
        assert (commands.status(agent), len(started(commands))) == ("left", done)
    assert [task.result for task in commands.client.wait_many(ids, timeout_s=WAIT_S)] == [1, 1, 1]


def test_several_slots_stop_at_the_limit_and_use_up_no_retry_of_the_other_tasks(commands: Commands) -> None:
    ids = [commands.submit(idempotent=True) for _ in range(20)]
    first = commands.start("agent", "work:work", "--tasks", "7", "--slots", "4", "--json")
    assert first.wait_ended(WAIT_S) == 0
    assert len(started(commands)) == json.loads(first.log_tail(1))["completed"] == 7
    assert commands.start("agent", "work:work", "--tasks", "13", "--slots", "4").wait_ended(WAIT_S) == 0
    tasks = [commands.client.get(task) for task in ids]
    assert {(task.status, task.raw["retry_count"]) for task in tasks} == {("completed", 0)}
    assert sorted(started(commands)) == sorted(ids)


def test_the_last_task_may_outlast_the_grace_period(commands: Commands) -> None:
    task = commands.submit("wait for the file")
    agent = commands.start("agent", "work:work", "--tasks", "1", "--grace", "0")
    commands.wait_for_status(agent, "draining")
    # This agent finds no work, so it shows that time has passed.
    idle = commands.start("agent", "work:work", "--idle", "0.3")
    assert (idle.wait_ended(WAIT_S), commands.status(idle)) == (0, "left")
    assert "is leaving because it was idle for 0.3 s" in idle.log_tail()
    (commands.folder / "go").touch()
    assert agent.wait_ended(WAIT_S) == 0
    assert commands.client.get(task).result == 1


def test_a_failed_task_counts_and_the_exit_code_is_still_zero(commands: Commands) -> None:
    task = commands.submit("fail")
    assert commands.start("agent", "work:work", "--tasks", "1").wait_ended(WAIT_S) == 0
    assert commands.client.get(task).status == "failed"


def test_a_suspended_task_lets_the_agent_leave_and_resumes_on_another(commands: Commands) -> None:
    task = commands.submit("wait for a signal")
    assert commands.start("agent", "work:work", "--tasks", "1").wait_ended(WAIT_S) == 0
    assert not commands.client.get(task).ended
    commands.client.signal(task, "hello")
    assert commands.start("agent", "work:work", "--tasks", "1").wait_ended(WAIT_S) == 0
    assert commands.client.get(task).result == "hello"


def test_variables_override_the_code_of_a_plain_script(commands: Commands) -> None:
    variables = {
        "TYPE": commands.task_type,
        "FOLDER": str(commands.folder),
        "TASKQUORUM_SERVER": commands.node.url,
        "TASKQUORUM_AGENT_ID": commands.task_type,
        "TASKQUORUM_AGENT_LABELS": '{"zone": "eu,west"}',
        "TASKQUORUM_AGENT_CAPABILITIES": "nlp=0.5, gpu=1",
        "TASKQUORUM_AGENT_RESOURCES": "gpus=2",
        "TASKQUORUM_AGENT_SLOTS": "2",
        "TASKQUORUM_AGENT_TASKS": "2",
    }
    needs = {"agent_labels": {"zone": "eu,west", "own": "kept"}, "capabilities": {"gpu": 1}, "resources": {"gpus": 1}}
    ids = [commands.submit("wait for the file", **needs) for _ in range(2)]
    with Process([sys.executable, str(commands.folder / "work.py")], environment=variables) as script:
        until(lambda: len(started(commands)) == 2, "both tasks run at once", WAIT_S)
        (commands.folder / "go").touch()
        assert script.wait_ended(WAIT_S) == 0
    assert commands.status(script) == "left"
    assert all(commands.client.get(task).succeeded for task in ids)


def test_an_option_overrides_its_variable(commands: Commands) -> None:
    commands.submit()
    assert commands.start("agent", "work:work", "--tasks", "1", TASKQUORUM_AGENT_TASKS="5").wait_ended(WAIT_S) == 0
