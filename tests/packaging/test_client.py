"""Tests the SDK without the server package, without the `cli` extra, and in a simulated Windows environment."""

import json
import os
import signal
import subprocess
import sys
import tomllib
from dataclasses import asdict
from pathlib import Path

import pytest
import typer

import taskquorum
import taskquorum_server.cli
from taskquorum.cli import SERVER_COMMANDS, agent
from taskquorum.cli.application import app
from taskquorum.cli.plain_parser import parse_agent
from tests.support.cluster import Cluster
from tests.support.process import Process

ROOT = Path(__file__).parents[2]
WINDOWS = {"PYTHONPATH": os.pathsep.join([str(Path(__file__).parent / "windows"), str(Path(taskquorum.__file__).parents[1])])}
BARE = "import sys; sys.modules.update(dict.fromkeys(['typer', 'rich', 'msgspec', 'cryptography', 'numpy']))\n"
COMMAND = "from taskquorum.__main__ import main; main()"


def on_windows(program, *arguments):
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.run(command, env=os.environ | WINDOWS, capture_output=True, text=True, timeout=60)


def test_the_simulated_windows_has_no_unix_modules():
    assert "ModuleNotFoundError" in on_windows("import fcntl").stderr


def test_every_public_name_can_be_imported():
    done = on_windows(BARE + "from taskquorum import *; Fence().check(1)")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.cluster
@pytest.mark.slow
def test_an_agent_works_and_drains_at_ctrl_c(tmp_path):
    with Cluster(1) as cluster:
        arguments = ["agent", "taskquorum.demo.basic:agent", "--json", "--server", cluster.servers]
        with Process([sys.executable, "-c", BARE + COMMAND, *arguments], tmp_path / "log", WINDOWS) as worker:
            submit = f"with Client('{cluster.servers}') as c, c.lock('a'): print(c.submit(Task('sum', [1, 2]), wait=True).result)"
            done = on_windows(f"{BARE}from taskquorum import *\n{submit}")
            assert done.stdout == "3\n", done.stderr
            worker.kill(signal.SIGINT)
            assert worker.wait_ended() == 0 and json.loads(worker.log_tail(1))["completed"] == 1
        assert "completed" in on_windows(COMMAND, "list", "--server", cluster.servers).stdout


@pytest.mark.parametrize(
    ("program", "arguments", "cause"),
    [
        (BARE + COMMAND, "dev", "install the package taskquorum"),
        (COMMAND, "serve", "install the package taskquorum"),
        (BARE + COMMAND, "list", "taskquorum-client[cli]"),
        (BARE + COMMAND, "agent taskquorum.demo.basic:agent --isolation process", "Windows"),
        (COMMAND, "lock run a -- true", "Windows"),
    ],
    ids=["dev", "serve", "list", "isolation", "lock"],
)
def test_a_missing_requirement_is_reported_in_one_line(program, arguments, cause):
    done = on_windows(program, *arguments.split())
    assert done.returncode != 0 and cause in done.stderr and done.stderr.count("\n") == 1, done.stderr


def test_the_client_lists_exactly_the_commands_of_the_server():
    alone = typer.Typer()
    taskquorum_server.cli.register(alone)
    assert set(typer.main.get_command(alone).commands) == set(SERVER_COMMANDS)


@pytest.mark.parametrize("with_options", [False, True])
def test_both_parsers_of_the_agent_command_agree(with_options, monkeypatch):
    arguments, parsed = ["a:b"], []
    for parameter in typer.main.get_command(app).commands["agent"].params[1:] if with_options else []:
        arguments += [flag if parameter.is_flag else f"{flag}={len(arguments)}" for flag in parameter.opts * 2]
    monkeypatch.setenv("TASKQUORUM_SERVER", "http://127.0.0.1:1")
    monkeypatch.setenv("TASKQUORUM_LOG_FORMAT", "json")
    monkeypatch.setattr(agent, "run_agent", parsed.append)
    app(["agent", *arguments, "c:d"], standalone_mode=False)
    assert asdict(parse_agent([*arguments, "c:d"])) == asdict(parsed[0])


def test_both_distributions_have_one_version_and_the_same_bounds():
    cargo, whole, client = (
        tomllib.loads((ROOT / n).read_text()) for n in ("Cargo.toml", "pyproject.toml", "client/pyproject.toml")
    )
    assert cargo["workspace"]["package"]["version"] == taskquorum.__version__
    needed = {*client["project"]["dependencies"], *client["project"]["optional-dependencies"]["cli"]}
    assert needed <= set(whole["project"]["dependencies"])
