"""Tests `make targets` and the locustfile on real nodes, with runs of a few seconds."""

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from bench import agreement
from bench.targets import __main__ as targets
from bench.targets import many_nodes
from bench.trend import figures
from taskquorum import Agent, Client, Task
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

LOCUSTFILE = Path(__file__).resolve().parents[3] / "loadtest" / "locustfile.py"
ADMIN = "an-administrator-token-for-this-test"


@pytest.mark.slow
def test_a_rate_below_the_target_fails_the_command(tmp_path, capsys):
    assert targets.main(["--only", "load", "--users", "4", "--seconds", "3", "--out", str(tmp_path)]) == 1
    [rate] = [line for line in capsys.readouterr().out.splitlines() if "10,000 tasks a minute" in line]
    assert rate.startswith("MISSED") and "0 failed requests" in rate
    page = (tmp_path / "targets.html").read_text()
    assert "MISSED" in page and "<svg" in page
    assert 0 < figures(tmp_path, tmp_path)["Target: tasks completed in a minute"]["value"] < 10_000


def test_a_small_machine_does_not_measure_many_nodes(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(many_nodes, "MEMORY_BYTES", 1 << 50)
    assert targets.main(["--only", "nodes", "--out", str(tmp_path)]) == 0
    assert "not measured  100 nodes" in capsys.readouterr().out
    assert "GiB of free memory" in json.loads((tmp_path / "targets.json").read_text())["results"][0]["text"]


def test_a_measurement_that_breaks_misses_its_target(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(many_nodes, "measure", lambda: 1 / 0)
    assert targets.main(["--only", "nodes", "--out", str(tmp_path)]) == 1
    assert "ZeroDivisionError" in capsys.readouterr().out


@pytest.fixture(scope="module")
def guarded():
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    node.environment["TASKQUORUM_ADMIN_TOKEN"] = node.token = ADMIN
    with cluster:
        yield cluster


def locust(servers, token, folder, duration):
    command = [sys.executable, "-m", "locust", "-f", str(LOCUSTFILE), "--headless", "-u", "8", "-r", "8", "-t", duration]
    environment = {**os.environ, "TASKQUORUM_TOKEN": token}
    return subprocess.run([*command, "-H", servers], env=environment, cwd=folder, capture_output=True, text=True, timeout=120)


@pytest.mark.slow
def test_locust_leaves_the_work_of_a_cluster_alone(guarded, serving, tmp_path):
    taken = []
    bystander = Agent(guarded.servers, token=ADMIN, id="takes-any-type")
    bystander.add("load", lambda ctx, data: taken.append(data))
    with Client(guarded.servers, token=ADMIN) as client, serving(bystander):
        done = client.submit(Task("load", "mine"), wait=True)
        waiting = client.submit(Task("loadtest"))
        token = client.create_token(["read", "submit", "work", "operate"])["token"]
        ended = locust(guarded.servers, token, tmp_path, "5s")
        assert ended.returncode == 1, ended.stderr
        assert "MISSED  Tasks submitted singly and completed" in ended.stdout
        assert "met     Failed requests: 0" in ended.stdout, ended.stderr[-2000:]
        assert "Deleted 0 tasks" not in ended.stdout
        assert {task["id"]: task["status"] for task in client.list().items} == {done.id: "completed", waiting.id: "ready"}
        assert [agent["agent_id"] for agent in client.agents().items] == ["takes-any-type"]
    assert taken == ["mine"]


@pytest.mark.parametrize(("missing", "problem"), [("operate", "could not delete its tasks"), ("work", "could not work")])
def test_locust_does_not_start_without_a_scope_that_it_needs(guarded, tmp_path, missing, problem):
    with Client(guarded.servers, token=ADMIN) as client:
        before = client.list().items
        scopes = [scope for scope in ("read", "submit", "work", "operate") if scope != missing]
        ended = locust(guarded.servers, client.create_token(scopes)["token"], tmp_path, "60s")  # A refusal ends it at once.
        assert ended.returncode == 2 and problem in ended.stderr and missing in ended.stderr
        assert client.list().items == before


def test_locust_fails_if_its_time_ends_before_the_cluster_responds(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ended = locust(f"127.0.0.1:{silent.getsockname()[1]}", ADMIN, tmp_path, "1s")
    assert (ended.returncode, "measured nothing" in ended.stderr) == (2, True), ended.stderr


@pytest.mark.slow
def test_locust_cleans_up_however_often_it_is_interrupted(guarded, tmp_path):
    command = [sys.executable, "-m", "locust", "-f", str(LOCUSTFILE), "--headless", "-u", "8", "-r", "8", "-t", "60s"]
    options = {"env": {**os.environ, "TASKQUORUM_TOKEN": ADMIN}, "cwd": tmp_path, "stdout": subprocess.PIPE, "text": True}
    with Client(guarded.servers, token=ADMIN) as client, subprocess.Popen([*command, "-H", guarded.servers], **options) as run:
        before = len(client.list().items)
        until(lambda: len(client.list(limit=500).items) > before + 200, "the run has submitted tasks")
        run.send_signal(signal.SIGINT)
        next(line for line in run.stdout if line.startswith("Deleting the tasks"))
        run.send_signal(signal.SIGINT)
        assert "Deleted" in run.communicate(timeout=60)[0]
        assert len(client.list().items) == before
        assert not [agent for agent in client.agents().items if agent["agent_id"].startswith("load-")]


def test_a_silent_node_is_not_counted_as_one_that_lacks_a_task():
    with Cluster(1) as cluster:
        [node] = cluster.alive
        unfinished = node.call("POST", "/tasks/distributed", {"task_type": "nobody"}).body["id"]
        assert str(agreement.compare([node], [unfinished], 0)) == "0 of 1 nodes have all 1 tasks as completed, 1 lack up to 1"
        node.kill()
        assert agreement.compare([node], [unfinished], 0) == agreement.Agreement(1, 1, {}, [node.name])
