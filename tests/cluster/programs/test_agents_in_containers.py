"""Tests agents as process 1 of a container, and as the pods of a pool."""

import os
import shutil
import signal
import subprocess

import psutil
import pytest

from tests.support.agent_commands import PLAIN_CLIENT, WAIT_S, commands, patient_node  # noqa: F401 — they are fixtures.
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
# ruff: noqa: F811

AS_PROCESS_1 = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "setsid"]
JOBS = """
import os, pathlib, subprocess, time

def tool(ctx, data):
    return subprocess.run("true & exit 3", shell=True).returncode

def slow(ctx, data):
    folder = pathlib.Path(os.environ["FOLDER"])
    (folder / "started").write_text("yes\\n")
    for _ in range(1200):
        if (folder / "release").exists():
            return "finished"
        time.sleep(0.05)
"""


def start_as_process_1(commands, function):
    if not shutil.which("unshare") or subprocess.run([*AS_PROCESS_1, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create a process namespace")
    (commands.folder / "jobs.py").write_text(JOBS)
    environment = {"TASKQUORUM_SERVER": commands.node.url, "TASKQUORUM_AGENT_ID": commands.task_type, "TASKQUORUM_PARENT_PID": ""}
    environment |= {"PYTHONPATH": str(commands.folder), "FOLDER": str(commands.folder)}
    line = [*AS_PROCESS_1, *PLAIN_CLIENT, "agent", "--task-type", commands.task_type, f"jobs:{function}"]
    container = Process(line, commands.folder / "agent.log", environment)
    commands.started.append(container)
    container.start()
    return container


def stop(container):
    (first,) = psutil.Process(container.pid).children()
    first.send_signal(signal.SIGTERM)


def test_orphans_are_collected_and_tasks_still_get_their_exit_codes(commands):
    container = start_as_process_1(commands, "tool")
    assert [commands.run().result for _ in range(5)] == [3] * 5
    inside = psutil.Process(container.pid)
    until(lambda: len(inside.children(recursive=True)) <= 2, "only process 1 and the agent are left", WAIT_S)
    stop(container)
    assert container.wait_ended() == 0


def stop_group(container):
    (first,) = psutil.Process(container.pid).children()
    os.killpg(first.pid, signal.SIGTERM)


def hang_up_and_stop(container):
    (first,) = psutil.Process(container.pid).children()
    first.send_signal(signal.SIGHUP)
    first.send_signal(signal.SIGUSR1)
    stop(container)


@pytest.mark.parametrize("stop", [stop, stop_group, hang_up_and_stop])
def test_a_stopped_container_lets_its_task_finish(commands, stop):
    container = start_as_process_1(commands, "slow")
    task_id = commands.submit()
    commands.wait_for_file("started")
    stop(container)
    commands.wait_for_status(container, "draining")
    (commands.folder / "release").touch()
    assert commands.client.wait(task_id, timeout_s=WAIT_S).result == "finished"
    assert container.wait_ended() == 0


def test_the_container_exits_with_the_agents_error(commands):
    container = start_as_process_1(commands, "missing")
    assert container.wait_ended() != 0
    assert "missing" in container.log_tail()


@pytest.mark.parametrize(("labels", "belongs_to_the_node"), [("taskquorum.pool=gpu", False), ("region=eu", True)])
def test_a_pools_pod_belongs_to_no_node(commands, labels, belongs_to_the_node):
    agent = commands.start("exec", "--", "true", TASKQUORUM_AGENT_LABELS=labels, KUBERNETES_SERVICE_HOST="127.0.0.1")
    until(lambda: commands.status(agent), "the agent is registered", WAIT_S)
    shown = commands.node.call("GET", f"/agents/{agent.environment['TASKQUORUM_AGENT_ID']}").body
    assert (shown["node_id"] == commands.node.name) is belongs_to_the_node
