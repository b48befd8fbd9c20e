"""The commands that a new user runs first, against real nodes: `demo`, `dev`, `submit --wait` and `cluster status`."""

import asyncio
import contextlib
import os
import pty
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import orjson
import pytest

from bench.first_start import NODE_MB_MAX, measure
from taskquorum import Client, Task
from taskquorum.cli.task_text import print_task
from taskquorum_server.tools.demo import DemoOptions, provider
from taskquorum_server.tools.demo.drive import Course
from taskquorum_server.tools.demo.plan import Plan
from taskquorum_server.tools.dev_cluster import Fleet
from tests.support.process import spawned

TASKQUORUM = [sys.executable, "-m", "taskquorum"]


@pytest.mark.parametrize("faults", [True, False])
@pytest.mark.slow_cases
def test_the_demo_pays_each_call_once(tmp_path: Path, faults: bool) -> None:
    command = [*TASKQUORUM, "demo", "--files", "8", "--json", "--faults" if faults else "--no-faults"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    summary = orjson.loads(done.stdout)
    assert (summary["different"], summary["lost"]) == ([], 0)
    assert sum(summary["completed_by_agent"].values()) == summary["tasks"] - 1
    bill = summary["provider"]
    assert bill["charges"] == bill["calls_needed"] == 40
    if faults:
        assert summary["leader_recovery_s"] > 0 and summary["duplicates_refused"] >= 1
        assert bill["spared_by_checkpoints"] >= 3 and bill["answered_by_key"] >= 1
    else:
        assert (bill["requests"], summary["tasks_moved"]) == (40, 0)
    report = (tmp_path / "report.html").read_text()
    assert "nothing was paid twice" in report and ("from recorded steps" in report) == faults


@pytest.mark.slow
async def test_the_demo_notices_a_wrong_result_and_a_call_that_is_paid_twice(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without idempotency keys, the call in flight is charged again. The calls in recorded steps still are not."""
    compute = Plan.compute
    monkeypatch.setattr(Plan, "compute", lambda plan: compute(plan) | {"idf": "something else"})
    monkeypatch.setattr(provider, "idempotency_key", lambda request: "")
    course = Course(DemoOptions(files=2, report=tmp_path / "report.html"), Fleet(tmp_path / "fleet", nodes=3))
    assert await asyncio.wait_for(course.run(), 120) == 1
    assert course.findings.spared_by_steps() >= 3
    for shown in (capsys.readouterr().out, (tmp_path / "report.html").read_text()):
        assert re.search(r"did NOT pass: wrong results for idf; \d+ calls? paid twice; \d+ charges for 10 calls", shown)
    assert not any(child.running for child in (course.fleet.agents | course.fleet.nodes).values())


async def test_one_development_node_completes_a_task_within_its_memory() -> None:
    assert (await measure(["--nodes", "1", "--agents", "1"])).node_mb <= NODE_MB_MAX


@dataclass
class Dev:
    """A running `taskquorum dev` whose requested port was in use."""

    process: subprocess.Popen[bytes]
    log: Path
    taken_port: int
    url: str = ""

    def wait_for(self, pattern: str) -> re.Match[str]:
        deadline = time.monotonic() + 90
        while (found := re.search(pattern, self.log.read_text())) is None:
            assert time.monotonic() < deadline and self.process.poll() is None, self.log.read_text()
            time.sleep(0.05)
        return found

    def run(self, *arguments: str, task: Any = None, terminal: bool = True) -> tuple[int, str]:
        """Runs a command, and returns its exit code and its standard output without terminal escapes."""
        options: dict[str, Any] = {"env": os.environ | {"TASKQUORUM_SERVER": self.url, "COLUMNS": "130", "TERM": "xterm"}}
        options |= {"input": orjson.dumps(task), "timeout": 60, "check": False}
        if not terminal:
            done = subprocess.run([*TASKQUORUM, *arguments], stdout=subprocess.PIPE, **options)
            return done.returncode, done.stdout.decode()
        screen, output = pty.openpty()
        with open(screen, "rb", buffering=0) as reader:
            with open(output, "wb") as writer:
                code = subprocess.run([*TASKQUORUM, *arguments], stdout=writer, **options).returncode
            shown = b""
            with contextlib.suppress(OSError):  # Linux reports the end of a terminal's output as EIO.
                while piece := reader.read(4096):
                    shown += piece
        return code, re.sub(r"\x1b\[[0-9;?]*[A-Za-z]|\r", "", shown.decode())


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    log = tmp_path_factory.mktemp("dev") / "output"
    with socket.create_server(("127.0.0.1", 0)) as other, log.open("wb") as output:
        port = other.getsockname()[1]
        command = [*TASKQUORUM, "dev", "--nodes", "1", "--agents", "1", "--http-port", str(port)]
        with spawned(command, stdout=output, stderr=output) as process:
            try:
                running = Dev(process, log, port)
                running.url = running.wait_for(r"dashboard: (\S+)/ui/")[1]
                yield running
            finally:
                process.terminate()


def test_dev_explains_why_it_uses_another_port(dev: Dev) -> None:
    printed = dev.log.read_text()
    assert f"port {dev.taken_port} is in use, so node-1 listens on {dev.url} instead" in printed
    assert f"export TASKQUORUM_SERVER={dev.url}" in printed


def test_dev_says_that_its_data_is_temporary(dev):
    assert "deletes the temporary data. To keep your tasks, start with --data-dir DIR." in dev.log.read_text()


def test_dev_names_every_node_for_clients_and_keeps_a_named_directory(tmp_path):
    command = [*TASKQUORUM, "dev", "--agents", "0", "--http-port", "0", "--data-dir", tmp_path / "data"]
    with (tmp_path / "output").open("wb") as output, spawned(command, stdout=output) as process:
        try:
            servers = Dev(process, tmp_path / "output", 0).wait_for(r"TASKQUORUM_SERVER=(\S+)\n.*the same --data-dir")[1]
        finally:
            process.terminate()
    assert len(set(servers.split(","))) == 3 and (tmp_path / "data/node-1").is_dir()


def test_get_starts_with_the_outcome_on_a_terminal(dev):
    def start(task_id):
        return dict(re.split(r"  +", line, maxsplit=1) for line in dev.run("get", task_id)[1].split("\n\n")[0].splitlines())

    with Client(dev.url) as client:
        done = client.submit(Task("sum", [1, 2]), wait=True).id
        failed = client.submit(Task("fail", {"code": "no_luck", "retryable": False}), wait=True).id
    assert start(done) == {"id": done, "task_type": "sum", "status": "completed", "result": "3"}
    assert start(failed)["error"].startswith("no_luck: this task failed on purpose")
    assert "epoch" in dev.run("get", done)[1]
    assert dev.run("get", done, terminal=False)[1].startswith(f"id\t{done}\nstatus\tcompleted\n")


def test_get_shows_a_question_before_the_details(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_task({"id": "a", "epoch": 1, "status": "input_required", "questions": [{"id": 4, "prompt": "Send?"}]}, {})
    assert capsys.readouterr().out == "id          a\nstatus      input_required\nquestion 4  Send?\n\nepoch  1\n"


def test_submit_shows_the_result_or_the_error_on_a_terminal(dev: Dev) -> None:
    echo = {"task_type": "echo", "task_data": {"hello": 1}}
    fail = {"task_type": "fail", "task_data": {"code": "no_luck", "retryable": False}}
    code, shown = dev.run("submit", "-", "--wait", task=echo)
    assert code == 0 and shown.endswith('completed. Result:\n{\n  "hello": 1\n}\n')
    code, shown = dev.run("submit", "-", "--wait", task=fail)
    assert code == 1 and "failed.\nno_luck: this task failed on purpose" in shown and "taskquorum explain" in shown
    code, shown = dev.run("submit", "-", "--wait", task=[echo, fail])
    assert code == 1 and '{"hello":1}' in shown and "no_luck" in shown


def test_submit_keeps_its_row_and_its_json_for_scripts(dev: Dev) -> None:
    echo = {"task_type": "echo", "task_data": "hi"}
    (row,) = dev.run("submit", "-", "--wait", task=echo, terminal=False)[1].splitlines()
    assert len(row.split("\t")) == 6 and row.split("\t")[1:3] == ["echo", "completed"]
    assert orjson.loads(dev.run("submit", "-", "--wait", "--json", task=echo)[1])["result"] == "hi"


def test_cluster_status_starts_with_a_summary_only_on_a_terminal(dev: Dev) -> None:
    code, shown = dev.run("cluster", "status")
    assert code == 0 and shown.startswith("The cluster is available. The leader is node-1, and 1 of 1 voting nodes are healthy.")
    assert "{" not in shown
    assert "leader\tnode-1" in dev.run("cluster", "status", terminal=False)[1].splitlines()


def test_tenant_list_shows_shares_only_on_a_terminal(dev: Dev) -> None:
    with Client(dev.url) as client:
        client.put_document("tenants", "research", {"weight": 3, "shares": {"schedules": 5000}})
    assert "schedules=5000" in dev.run("tenant", "list")[1]
    assert "research\t3\t\t\t" in dev.run("tenant", "list", terminal=False)[1].splitlines()


def test_money_has_a_currency_only_on_a_terminal(dev: Dev) -> None:
    with Client(dev.url) as client:
        client.put_budget("petty-cash", {"money": "2.50 USD"})
        task = client.submit(Task("nobody", cost_estimate={"money": "0.25 USD"}))
    assert "2.50 USD" in dev.run("budget", "get", "petty-cash")[1]
    assert "2500000" in dev.run("budget", "get", "petty-cash", terminal=False)[1]
    assert "money=0.25 USD" in dev.run("get", task.id)[1]
    assert '{"money":250000}' in dev.run("get", task.id, terminal=False)[1].replace(" ", "")


def test_a_setting_without_its_group_names_the_groups(dev: Dev, capfd: pytest.CaptureFixture[str]) -> None:
    assert dev.run("settings", "set", "tasks_max=5")[0] == 1
    assert "such as retention.tasks_max=1000" in capfd.readouterr().err


@pytest.mark.skipif(sys.platform != "linux", reason="finds the node's process in /proc")
def test_dev_reports_that_a_node_was_killed_and_restarted(dev: Dev) -> None:
    children = " ".join(path.read_text() for path in Path(f"/proc/{dev.process.pid}/task").glob("*/children")).split()
    (node,) = [int(child) for child in children if b"\0serve\0" in Path(f"/proc/{child}/cmdline").read_bytes()]
    os.kill(node, signal.SIGKILL)
    dev.wait_for(r"node-1 was killed by signal 9; restarting it in 0.5 s\nnode-1 restarted with process id \d+")
    with Client(dev.url) as client:
        client.kv_put("after", "the restart")
