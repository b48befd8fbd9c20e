"""A table of mistakes that new users make with the client and the command line. Each message must name the fix."""

from __future__ import annotations

import asyncio
import copy
import logging
import os
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import orjson
import pytest

import taskquorum
from taskquorum import Agent, AsyncClient, Client, Context, Dag, ServerUnreachableError, Submitted, Task, TaskState
from taskquorum.cli import main
from tests.support.ports import held_ports

from .proxy import RecordingProxy
from .test_agent import running

SUBMITTED = Submitted(str(uuid4()), 1)
FINISHED = TaskState({"id": SUBMITTED.id, "status": "completed", "task_type": "echo"})


@pytest.fixture
def no_server() -> Iterator[str]:
    """The URL of a reserved port on which nothing listens."""
    with held_ports(1) as (port,):
        yield f"http://127.0.0.1:{port}"


def summarize(ctx: Context, data: Any) -> None:
    pass


def plain_with(client: Any) -> None:
    with client.aio:
        pass


async def async_with(client: Any) -> None:
    async with client:
        pass


CLIENT_MISTAKES: dict[str, tuple[Callable[[Any], object], type[Exception], str]] = {
    "submit a dict": (lambda c: c.submit({"task_type": "echo"}), TypeError, "Write Task('echo', data)"),
    "submit a string": (lambda c: c.submit("echo"), TypeError, "Write Task('echo', data)"),
    "submit a list": (lambda c: c.submit([Task("echo")]), TypeError, "Use submit_many()"),
    "submit a function": (lambda c: c.submit(summarize), TypeError, "Register this one with @agent.task"),
    "submit the class": (lambda c: c.submit(Task), TypeError, 'Task("TASK_TYPE", data)'),
    "submit a dict in a transaction": (lambda c: c.transaction(lambda txn: txn.submit({})), TypeError, "Write Task("),
    "submit_many one task": (lambda c: c.submit_many(Task("echo")), TypeError, "Use submit(), or put it in a list"),
    "submit_many dicts": (lambda c: c.submit_many([{"task_type": "echo"}]), TypeError, "Write Task('echo', data)"),
    "result without wait": (lambda c: SUBMITTED.result, AttributeError, "submit(task, wait=True)"),
    "Celery's get": (lambda c: SUBMITTED.get(), AttributeError, "client.wait(submitted.id)"),
    "task_id": (lambda c: SUBMITTED.task_id, AttributeError, "submitted.id"),
    "field as attribute": (lambda c: FINISHED.task_type, AttributeError, "task['task_type']"),
    "wait for the response": (lambda c: c.wait(SUBMITTED), TypeError, "Pass its .id"),
    "get a UUID object": (lambda c: c.get(uuid4()), TypeError, "Pass a string"),
    "wait_many one id": (lambda c: c.wait_many(SUBMITTED.id), TypeError, "Use wait(), or put the id in a list"),
    "wait_many responses": (lambda c: c.wait_many([SUBMITTED]), TypeError, "[task.id for task in tasks]"),
    "function as task type": (lambda c: c.submit(Task(summarize)), TypeError, 'Write Task("NAME", data)'),
    "data as task type": (lambda c: c.submit(Task({"text": "hi"})), TypeError, 'Write Task("NAME", data)'),
    "retry as a switch": (lambda c: c.submit(Task("echo", retry=True)), TypeError, 'retry={"max_attempts": 3}'),
    "capabilities as a list": (lambda c: c.submit(Task("echo", capabilities=["gpu"])), TypeError, 'capabilities={"gpu": 1.0}'),
    "relative start": (lambda c: c.submit(Task("echo", not_before=timedelta(1))), TypeError, "task, write await ctx.now()"),
    "relative deadline": (lambda c: c.submit(Task("echo", deadline=timedelta(1))), TypeError, "datetime.now(UTC) + timedelta"),
    "naive time": (lambda c: c.submit(Task("echo", not_before=datetime(2030, 1, 1))), ValueError, "datetime.now(UTC)"),
    "bytes as data": (lambda c: c.submit(Task("echo", b"\x00")), TypeError, "upload_blob()"),
    "dependency on an object": (lambda c: Dag().add(Task("b"), after=[Task("a")]), TypeError, "name that Dag.add() returns"),
    "dependency on a response": (lambda c: c.submit(Task("b", dependencies=SUBMITTED)), TypeError, "Use its .id"),
    "dict in a graph": (lambda c: Dag().add({"task_type": "a"}), TypeError, 'dag.add(Task("TASK_TYPE", data))'),
    "port as address": (lambda c: Client(8080), TypeError, 'Write "http://127.0.0.1:8080"'),
    "address without scheme": (lambda c: Client("localhost:8080"), ValueError, "write http://localhost:8080"),
    "with AsyncClient": (plain_with, TypeError, "needs `async with`"),
    "async with Client": (lambda c: asyncio.run(async_with(c)), TypeError, "use AsyncClient instead"),
    "use after close": (lambda c: c.close() or c.list(), RuntimeError, "inside the `with Client() as client:` block"),
    "no server": (lambda c: c.list(), ServerUnreachableError, "connection refused. Start a local cluster with `taskquorum dev`"),
}

COMMAND_MISTAKES: dict[str, tuple[list[str], str]] = {
    "task type as file": (["submit", "echo"], "pass - and pipe the JSON in"),
    "JSON as file": (["submit", '{"task_type":"echo"}'], """echo '{"task_type":"echo"}' | taskquorum"""),
    "answer as file": (["input", SUBMITTED.id, "true"], "echo true | taskquorum"),
    "command of a group": (["status"], "taskquorum cluster status"),
    "Celery's worker": (["worker"], "taskquorum agent MODULE:NAME"),
    "agent from a path": (["agent", "mistaken.py"], "such as mistaken:agent"),
    "agent from a path with a name": (["agent", "mistaken.py:double"], "such as mistaken:double"),
    "agent in another directory": (["agent", "elsewhere:agent"], "Run the command in the directory that contains the module"),
    "misspelled function": (["agent", "mistaken:duble"], "Choose one of: double"),
    "capability without a level": (["agent", "mistaken:double", "--capability", "gpu"], "such as gpu=0.8"),
    "capability with a word": (["agent", "mistaken:double", "--capability", "gpu=high"], "such as gpu=0.8"),
    "unquoted cron": (["schedule", "put", "nightly", "cron=30", "2", "*"], "cron='30 2 * * *'"),
    "file without @": (["template", "put", "weekly", "weekly.json"], "write @FILE"),
    "amount without a unit": (["budget", "answer", "research", "5000"], "such as tokens=5000"),
    "server without scheme": (["--server", "localhost:8080", "list"], "write http://localhost:8080"),
}


@pytest.mark.usefixtures("three_tries")
@pytest.mark.parametrize("name", CLIENT_MISTAKES)
def test_a_mistake_with_the_client_names_the_fix(name: str, no_server: str) -> None:
    mistake, kind, fix = CLIENT_MISTAKES[name]
    with Client(no_server) as client, pytest.raises(kind) as raised:
        mistake(client)
    assert fix in str(raised.value)


@pytest.mark.parametrize("name", COMMAND_MISTAKES)
def test_a_mistake_on_the_command_line_names_the_fix(
    name: str, no_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    arguments, fix = COMMAND_MISTAKES[name]
    (tmp_path / "mistaken.py").write_text("def double(ctx, data):\n    return data * 2\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("TASKQUORUM_SERVER", no_server)
    monkeypatch.setattr(sys, "argv", ["taskquorum", *arguments])
    for process_wide in ("cli.die_with_parent", "cli.set_up_streams", "common.logs.set_up"):
        monkeypatch.setattr(f"taskquorum.{process_wide}", lambda *arguments: None)
    with pytest.raises(SystemExit) as exited:
        main()
    assert exited.value.code in (1, 2)
    assert fix in " ".join(capsys.readouterr().err.replace("│", " ").split())


def test_the_explanations_do_not_get_in_the_way_of_copying() -> None:
    for value in (SUBMITTED, FINISHED):
        assert pickle.loads(pickle.dumps(value)) == copy.deepcopy(value) == value
    assert getattr(SUBMITTED, "result", None) is None


def test_a_client_without_an_address_reads_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TASKQUORUM_SERVER", raising=False)
    assert AsyncClient().link.servers == ["http://127.0.0.1:8080"]
    monkeypatch.setenv("TASKQUORUM_SERVER", "http://a:1,http://b:2")
    assert Client().aio.link.servers == AsyncClient().link.servers == ["http://a:1", "http://b:2"]
    assert AsyncClient("http://c:3").link.servers == ["http://c:3"]
    monkeypatch.setenv("TASKQUORUM_SERVER", "a:1")
    with pytest.raises(ValueError, match="is set in TASKQUORUM_SERVER"):
        Client()


def hints(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    return [record for record in caplog.records if "taskquorum dev" in record.getMessage()]


@pytest.mark.parametrize("method", ["list", "watch", "agent"])
async def test_a_missing_server_is_reported_once_within_a_second(
    method: str, no_server: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The time until the warning is the sum of the pauses between tries, so a stall of this process does not count."""
    before: list[float] = []
    after: list[float] = []
    has_gone_on, slept = asyncio.Event(), asyncio.sleep

    async def sleep(delay: float) -> None:
        (after if hints(caplog) else before).append(delay)
        if len(after) >= 3:
            has_gone_on.set()
        await slept(delay)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    agent = Agent(no_server, drain_grace_s=0)
    agent.add("summarize", summarize)
    async with AsyncClient(no_server) as client:
        work = {"list": client.list, "watch": lambda: anext(client.watch()), "agent": agent.serve}[method]
        trying = asyncio.ensure_future(work())
        await asyncio.wait_for(has_gone_on.wait(), 20)
        with pytest.raises(TimeoutError):  # It is still trying.
            await asyncio.wait_for(trying, 0)
    (hint,) = hints(caplog)
    assert hint.levelno == logging.WARNING and 0 < sum(before) < 1 and no_server in hint.getMessage()


async def test_a_failover_is_not_reported_as_a_missing_server(
    no_server: str, caplog: pytest.LogCaptureFixture, proxy: RecordingProxy
) -> None:
    async with AsyncClient([no_server, proxy.url]) as client:
        await client.list()
        client.link.timeout_s = 0.8
        proxy.stop()
        with pytest.raises(ServerUnreachableError) as raised:
            await client.list()
    assert not hints(caplog) and "taskquorum dev" not in str(raised.value)


@pytest.mark.parametrize("as_json", [False, True])
def test_a_missing_server_is_visible_without_logging_configuration(as_json: bool, no_server: str) -> None:
    """With --json, a script must still be able to parse standard error."""
    shorter = "import taskquorum; taskquorum.Client.__init__.__kwdefaults__['timeout_s'] = 1.5"
    program = f"{shorter}; from taskquorum.cli import main; main()"
    command = [sys.executable, "-c", program, "list", *["--json"] * as_json]
    done = subprocess.run(command, env=os.environ | {"TASKQUORUM_SERVER": no_server}, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    if as_json:
        assert orjson.loads(done.stderr)["error"]["code"] == "ServerUnreachableError"
    else:
        warning, error = done.stderr.splitlines()
        assert "taskquorum dev" in warning and "Still trying" in warning and "ssl:" not in error


async def test_a_synchronous_client_in_an_async_task_gets_one_warning(
    caplog: pytest.LogCaptureFixture, url: str, client: AsyncClient
) -> None:
    def use_client(ctx: Context, data: Any) -> None:
        with Client(url) as blocking:
            blocking.transaction(lambda txn: None)
            blocking.transaction(lambda txn: None)

    async def use_client_on_the_loop(ctx: Context, data: Any) -> None:
        use_client(ctx, data)

    agent = Agent(url)
    agent.add("on-a-thread", use_client)
    agent.add("on-the-loop", use_client_on_the_loop)
    async with running(agent):
        for task_type in ("on-a-thread", "on-the-loop"):
            assert (await client.submit(Task(task_type), wait=True, timeout_s=30)).succeeded
    (warning,) = [record.getMessage() for record in caplog.records if "synchronous Client" in record.getMessage()]
    assert "'on-the-loop'" in warning and "AsyncClient" in warning and "ctx.call" in warning


def test_every_public_class_can_be_imported_from_the_package_and_is_loaded_on_demand() -> None:
    assert {"Submitted", "Lock", "Transaction", "Suspended", "Page", "Value", "WatchEvent", "OutputChunk"} <= {
        *taskquorum.__all__
    }
    assert all(hasattr(taskquorum, name) for name in taskquorum.__all__)
    program = "import sys, taskquorum; print([name for name in sys.modules if name.startswith(('taskquorum.', 'aiohttp'))])"
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60).strip() == "[]"


@pytest.mark.parametrize("command", ["get", "submit", "kv"])
def test_a_short_command_imports_neither_the_agent_nor_rich(command: str) -> None:
    program = f"import sys, taskquorum.cli.commands as c; c.application_for({command!r}); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "taskquorum.client.sync_client" in modules
    assert not {"rich", "taskquorum.agent.agent"}.intersection(modules)
