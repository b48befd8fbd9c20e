"""Runs the command line as a subprocess, and checks its stdout, stderr and exit code."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import uuid
from pathlib import Path

from taskquorum import Agent, AsyncClient, Task, TaskFailed
from tests.support.waiting import eventually

from .fake import fake_servers
from .test_agent import agent_ids, running


async def run(*arguments: str, server: str = "http://127.0.0.1:9", stdin: bytes = b"", code: int = 0) -> tuple[str, str]:
    """Runs a command, checks its exit code, and returns (stdout, stderr)."""
    environment = {**os.environ, "TASKQUORUM_SERVER": server, "NO_COLOR": "1"}
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "taskquorum", *arguments),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env=environment,
    )
    out, err = await asyncio.wait_for(process.communicate(stdin), 30)
    assert process.returncode == code, err.decode()
    return out.decode(), err.decode()


async def test_the_agent_command_runs_a_task_from_the_submit_command(url: str, client: AsyncClient) -> None:
    agent = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "worker"),
        *("--server", url, "--capability", "nlp=0.8", "--label", "zone=a", "--slots", "3", "--json"),
        stdout=asyncio.subprocess.PIPE,
    )
    await eventually(lambda: agent_ids(client), ["worker"])
    shown = await client.agent("worker")
    assert shown["capabilities"] == {"nlp": 0.8}
    assert shown["labels"] == {
        "zone": "a",
        "taskquorum.steps": "true",
        "taskquorum.journal": "true",
        "taskquorum.maps": "true",
        "taskquorum.arrays": "true",
        "taskquorum.stop_ms": "30000",
    }
    assert shown["resources"] == {"slots": 3}
    out, _ = await run("submit", "-", "--wait", "--json", server=url, stdin=b'{"task_type":"echo","task_data":{"a":1}}')
    assert json.loads(out)["result"] == {"a": 1}
    await run("submit", "-", "--wait", server=url, stdin=b'{"task_type":"fail","retry":{"max_attempts":1}}', code=1)
    agent.send_signal(signal.SIGTERM)
    counts, _ = await asyncio.wait_for(agent.communicate(), 20)
    assert json.loads(counts) == {"id": "worker", "completed": 1, "failed": 1, "refused": 0, "lost": 0}
    assert agent.returncode == 0
    assert await agent_ids(client) == []


async def test_the_agent_command_accepts_a_function_and_uses_its_name_as_the_task_type(tmp_path: Path, url: str) -> None:
    (tmp_path / "mine.py").write_text("def double(ctx, data):\n    return data * 2\n")
    agent = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "taskquorum", "agent", "mine:double", "--server", url), cwd=tmp_path
    )
    out, _ = await run("submit", "-", "--wait", "--json", server=url, stdin=b'{"task_type":"double","task_data":21}')
    assert json.loads(out)["result"] == 42
    agent.terminate()
    assert await asyncio.wait_for(agent.wait(), 20) == 0


async def test_submitting_batches_and_listing_tasks_with_piped_output(url: str, task_type: str) -> None:
    lines = "".join(json.dumps({"task_type": task_type + end}) + "\n" for end in "ab").encode()
    out, _ = await run("submit", "-", server=url, stdin=lines)
    assert [line.split("\t")[1] for line in out.splitlines()] == ["ready", "ready"]
    out, _ = await run("list", "--text", task_type, server=url)
    assert [line.split("\t")[1] for line in out.splitlines()] == [task_type + "b", task_type + "a"]
    out, _ = await run("list", "--text", task_type, "--json", server=url)
    assert json.loads(out)["count"] == 2
    out, _ = await run("submit", "-", "--json", server=url, stdin=b'[{"name":"no type"}]', code=1)
    assert json.loads(out)["items"][0]["error"]["field"] == "/0/task_type"


async def test_errors_go_to_stderr_with_exit_code_1(url: str) -> None:
    missing = str(uuid.uuid4())
    out, err = await run("get", missing, server=url, code=1)
    assert (out, "404 not_found" in err) == ("", True)
    _, err = await run("get", missing, "--json", server=url, code=1)
    assert json.loads(err)["error"]["code"] == "not_found"
    _, err = await run("agent", "no_such_module:f", server=url, code=1)
    assert "no_such_module" in err
    await run("get", server=url, code=2)


async def test_the_kv_and_cluster_status_commands(url: str) -> None:
    await run("kv", "put", "cli/key", '{"x":1}', server=url)
    out, _ = await run("kv", "get", "cli/key", server=url)
    assert json.loads(out) == {"x": 1}
    await run("kv", "put", "cli/key", "2", "--if-absent", server=url, code=1)
    await run("kv", "delete", "cli/key", server=url)
    await run("kv", "get", "cli/key", server=url, code=1)
    out, _ = await run("cluster", "status", server=url)
    assert "leader\tnode-1" in out
    async with fake_servers() as (_, [without_quorum]):
        await run("cluster", "status", server=without_quorum.url, code=1)


async def test_watch_exits_when_the_task_finishes(url: str, client: AsyncClient, task_type: str) -> None:
    task, agent = await client.submit(Task(task_type)), Agent(url)
    agent.add(task_type, lambda ctx, data: None)
    watching = asyncio.create_task(run("watch", task.id, "--json", "--from-revision", str(task.revision), server=url))
    async with running(agent):
        out, _ = await watching
    types = [json.loads(line)["type"] for line in out.splitlines()]
    assert types == [event["type"] for event in await client.events(task.id)]
    assert (types[0], types[-1]) == ("submitted", "completed")


async def test_watch_exits_at_once_if_the_task_has_already_finished(url: str, client: AsyncClient, task_type: str) -> None:
    agent = Agent(url)

    @agent.task(task_type)
    async def fail(ctx, data):
        raise TaskFailed("broken", "on purpose", retryable=False)

    async with running(agent):
        task = await client.submit(Task(task_type), wait=True, timeout_s=30)
    out, _ = await run("watch", task.id, "--json", server=url, code=1)
    assert json.loads(out)["type"] == "failed"
