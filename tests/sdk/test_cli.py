"""Runs the command line as a subprocess, and checks its stdout, stderr and exit code."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from pathlib import Path

from .fake import FakeServer, fake_servers


async def run(*arguments: str, server: FakeServer | None = None, stdin: bytes = b"", code: int = 0) -> tuple[str, str]:
    """Runs a command, checks its exit code, and returns (stdout, stderr)."""
    environment = {**os.environ, "TASKQUORUM_SERVER": server.url if server else "http://127.0.0.1:9", "NO_COLOR": "1"}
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


async def test_the_agent_command_runs_a_task_from_the_submit_command() -> None:
    async with fake_servers() as (cluster, servers):
        agent = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "worker"),
            *("--server", servers[0].url, "--capability", "nlp=0.8", "--label", "zone=a", "--slots", "3", "--json"),
            stdout=asyncio.subprocess.PIPE,
        )
        await cluster.until(lambda: "worker" in cluster.agents)
        shown = cluster.agents["worker"]
        assert shown["capabilities"] == {"nlp": 0.8}
        assert shown["labels"] == {
            "zone": "a",
            "taskquorum.steps": "true",
            "taskquorum.journal": "true",
            "taskquorum.stop_ms": "30000",
        }
        assert shown["resources"] == {"slots": 3}
        out, _ = await run(
            "submit", "-", "--wait", "--json", server=servers[0], stdin=b'{"task_type":"echo","task_data":{"a":1}}'
        )
        assert json.loads(out)["result"] == {"a": 1}
        await run("submit", "-", "--wait", server=servers[0], stdin=b'{"task_type":"fail"}', code=1)
        agent.send_signal(signal.SIGTERM)
        counts, _ = await asyncio.wait_for(agent.communicate(), 20)
        assert json.loads(counts) == {"id": "worker", "completed": 1, "failed": 1, "refused": 0, "lost": 0}
        assert agent.returncode == 0
        assert cluster.left == ["worker"]


async def test_the_agent_command_accepts_a_function_and_uses_its_name_as_the_task_type(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("def double(ctx, data):\n    return data * 2\n")
    async with fake_servers() as (_cluster, servers):
        agent = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "taskquorum", "agent", "mine:double", "--server", servers[0].url), cwd=tmp_path
        )
        out, _ = await run("submit", "-", "--wait", "--json", server=servers[0], stdin=b'{"task_type":"double","task_data":21}')
        assert json.loads(out)["result"] == 42
        agent.terminate()
        assert await asyncio.wait_for(agent.wait(), 20) == 0


async def test_submitting_batches_and_listing_tasks_with_piped_output() -> None:
    async with fake_servers() as (_, servers):
        lines = b'{"task_type":"a"}\n{"task_type":"b"}\n'
        out, _ = await run("submit", "-", server=servers[0], stdin=lines)
        assert [line.split("\t")[1] for line in out.splitlines()] == ["ready", "ready"]
        out, _ = await run("list", server=servers[0])
        assert [line.split("\t")[1] for line in out.splitlines()] == ["b", "a"]
        out, _ = await run("list", "--json", server=servers[0])
        assert json.loads(out)["count"] == 2
        out, _ = await run("submit", "-", "--json", server=servers[0], stdin=b'[{"name":"no type"}]', code=1)
        assert json.loads(out)["items"][0]["error"]["field"] == "/task_type"


async def test_errors_go_to_stderr_with_exit_code_1() -> None:
    async with fake_servers() as (_, servers):
        out, err = await run("get", "nothing", server=servers[0], code=1)
        assert (out, "404 not_found" in err) == ("", True)
        _, err = await run("get", "nothing", "--json", server=servers[0], code=1)
        assert json.loads(err)["error"]["code"] == "not_found"
        _, err = await run("agent", "no_such_module:f", server=servers[0], code=1)
        assert "no_such_module" in err
        await run("get", server=servers[0], code=2)


async def test_the_kv_and_cluster_status_commands() -> None:
    async with fake_servers() as (cluster, servers):
        await run("kv", "put", "a/b", '{"x":1}', server=servers[0])
        out, _ = await run("kv", "get", "a/b", server=servers[0])
        assert json.loads(out) == {"x": 1}
        await run("kv", "put", "a/b", "2", "--if-absent", server=servers[0], code=1)
        await run("kv", "delete", "a/b", server=servers[0])
        await run("kv", "get", "a/b", server=servers[0], code=1)
        out, _ = await run("cluster", "status", server=servers[0])
        assert "leader\tfake-1" in out
        cluster.mute_beats = True
        await run("cluster", "status", server=servers[0], code=1)


async def test_watch_exits_when_the_task_finishes() -> None:
    async with fake_servers() as (cluster, servers):
        out, _ = await run("submit", "-", "--json", server=servers[0], stdin=b'{"task_type":"a"}')
        task = cluster.tasks[json.loads(out)["id"]]
        watching = asyncio.create_task(run("watch", task["id"], "--json", "--from-revision", "1", server=servers[0]))
        await cluster.touch(task, "completed")
        out, _ = await watching
        assert [json.loads(line)["type"] for line in out.splitlines()] == ["ready", "completed"]


async def test_watch_exits_at_once_if_the_task_has_already_finished() -> None:
    async with fake_servers() as (cluster, servers):
        out, _ = await run("submit", "-", "--json", server=servers[0], stdin=b'{"task_type":"a"}')
        await cluster.touch(cluster.tasks[json.loads(out)["id"]], "failed")
        out, _ = await run("watch", json.loads(out)["id"], "--json", server=servers[0], code=1)
        assert json.loads(out)["type"] == "failed"
