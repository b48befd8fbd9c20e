"""Uses a real node from Windows, as a user would. `windows.py` starts the node and runs this file."""

import json
import os
import subprocess
import sys

import pytest

from taskquorum import Client, Fence, Task

NODE = os.environ["LINUX_NODE"]
TEXT = "Grüße, 世界 🙂"
AGENT = """
from pathlib import Path
from taskquorum import Agent

agent = Agent(strict_replay=True)

def pay():
    with Path("paid").open("a") as file:
        file.write("x")
    return "receipt"

@agent.task
def order(ctx, text):
    return [ctx.step("pay", pay), ctx.ask(text, schema={"type": "string"})]

@agent.task
async def reverse(ctx, blob):
    return await ctx.upload_blob((await ctx.read_blob(blob))[::-1])

@agent.task
def echo(ctx, data):
    return data
"""


def command(*arguments):
    return [sys.executable, "-m", "taskquorum", *arguments]


def run(*arguments, stdin=b""):
    done = subprocess.run(command(*arguments), input=stdin, capture_output=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def start_agent(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TASKQUORUM_SERVER", NODE)
    (tmp_path / "shop.py").write_text(AGENT)
    agents = []

    def start():
        agents.append(subprocess.Popen(command("agent", "shop:agent"), stdin=subprocess.DEVNULL))
        return agents[-1]

    yield start
    for agent in agents:
        agent.kill()
        agent.wait(30)


def test_a_step_is_not_repeated_after_the_agent_is_killed(start_agent, tmp_path):
    first = start_agent()
    with Client() as client:
        task = client.submit(Task("order", TEXT))
        client.wait(task.id, until="input_required", timeout_s=60)
        first.kill()
        start_agent()
        client.give_input(task.id, TEXT)
        assert client.wait(task.id, timeout_s=60).result == ["receipt", TEXT]
    assert (tmp_path / "paid").read_text() == "x"


def test_a_file_keeps_every_byte(start_agent, tmp_path):
    start_agent()
    content = (bytes(range(256)) + b"\r\n\x1a") * 10_000
    (tmp_path / "in").write_bytes(content)
    (tmp_path / "out").write_text("replaced")
    with Client() as client:
        client.download_blob(client.submit(Task("reverse", client.upload_blob("in")), wait=True).result, "out")
    assert (tmp_path / "out").read_bytes() == content[::-1]


def test_the_command_line_keeps_text_that_the_code_page_lacks(start_agent):
    start_agent()
    task = json.dumps({"task_type": "echo", "task_data": TEXT}, ensure_ascii=False).encode()
    done = json.loads(run("submit", "-", "--wait", "--json", stdin=task))
    assert done["result"] == TEXT
    assert done["id"].encode() in run("get", done["id"])
    run("kv", "put", "greeting", TEXT)
    assert TEXT in run("kv", "get", "greeting").decode()


def test_a_fence_keeps_its_token_in_a_file(tmp_path):
    for token in (2, 10, 26):
        Fence(tmp_path / "fence").check(token)
        assert Fence(tmp_path / "fence").highest == token
