"""Tests `taskquorum exec` and the programs in `examples/programs` against a real node."""

import contextlib
import json
import shutil
import signal
from pathlib import Path

import psutil
import pytest

from taskquorum import Dag, Task
from tests.support.agent_commands import WAIT_S, Commands, commands, patient_node  # noqa: F401 — they are fixtures.
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
# ruff: noqa: F811

EXAMPLES = Path(__file__).parents[3] / "examples" / "programs"
STUBBORN = """
(trap '' TERM; echo ready > "$FOLDER/child"; exec sleep 120) &
trap 'echo TERM > "$FOLDER/signal"' TERM
until [ -s "$FOLDER/child" ]; do sleep 0.02; done
echo $$ $! > "$FOLDER/pids"
wait; wait
"""
"""A script that notes SIGTERM, and that has a child which only SIGKILL can stop."""


def start_script(commands: Commands, script: str, *options: str) -> Process:
    return commands.start("exec", *options, "--", "sh", "-c", script)


def output_of(commands: Commands, task_id: str) -> str:
    return "".join(chunk.text for chunk in commands.client.output(task_id))


def processes_of(commands: Commands) -> list[psutil.Process]:
    return [psutil.Process(int(pid)) for pid in commands.wait_for_file("pids").split()]


def is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def wait_until_gone(processes: list[psutil.Process]) -> None:
    until(lambda: not any(map(is_running, processes)), "the program's processes have exited", WAIT_S)


def test_the_shell_example(commands: Commands) -> None:
    (files := commands.folder / "my files; $(x)").mkdir()
    (files / "a").write_text("abc")
    (files / "b c").write_text("de")
    commands.start("exec", "--", str(EXAMPLES / "checksums.sh"))
    task = commands.run(str(files))
    assert task.result == {"files": 2, "bytes": 5}
    assert f"1219131554 3 {files}/a\n" in output_of(commands, task.id)
    error = commands.run("/no/such/place", retry={"max_attempts": 5}).error
    assert (error["code"], error["retryable"]) == ("exit_65", False) and "/no/such/place is not a directory" in error["message"]


@pytest.mark.skipif(not shutil.which("node"), reason="needs node")
def test_the_node_example_is_published_with_its_schema(commands: Commands) -> None:
    schema = EXAMPLES / "word_count.schema.json"
    agent = commands.start("exec", "--tasks", "2", "--schema", str(schema), "--", str(EXAMPLES / "word_count.mjs"))
    assert commands.run({"text": "Über be, or not über be. Be!", "top": 2}).result == {"be": 3, "über": 2}
    assert commands.run(None).error["code"] == "exit_65"
    assert agent.wait_ended(WAIT_S) == 0
    shown = until(lambda: [one for one in commands.client.task_types() if one["name"] == commands.task_type], "published")[0]
    assert shown["description"] == "Finds the most frequent words of a text."
    assert shown["input_schema"] == json.loads(schema.read_text())


def test_data_of_any_size_returns_unchanged_and_is_in_no_command_line_or_variable(commands: Commands) -> None:
    script = 'env > "$FOLDER/seen"; echo "$@" >> "$FOLDER/seen"; cmp - "$TASKQUORUM_DATA" && cat "$TASKQUORUM_DATA"'
    start_script(commands, script)
    for data in (False, 7, {"$blob": "0" * 64}, "MARK\0é\n'; $(exit 3) `x`", ["MARK" * 1_000_000]):
        assert commands.run(data).result == data
        assert "MARK" not in (seen := (commands.folder / "seen").read_text())
    assert "TASKQUORUM_AGENT_ID" not in seen and "TASKQUORUM_PARENT_PID" not in seen
    assert not list(commands.folder.glob("taskquorum-exec-*"))


def test_the_program_receives_dependencies_blobs_and_its_own_arguments(commands: Commands) -> None:
    script = 'echo "[$(cat), $(cat "$TASKQUORUM_INPUTS"), \\"$0 $1 $TASKQUORUM_TASK_ID\\"]"'
    commands.start("exec", "--", "sh", "-c", script, "--help", "--")
    blob = commands.client.upload_blob(b"content")
    graph = Dag([Task(commands.task_type, 1, name="a"), Task(commands.task_type, blob, name="b", dependencies=["a"])])
    ids = commands.client.submit(graph).tasks
    data, inputs, _ = commands.client.wait(ids["b"], timeout_s=WAIT_S).result
    assert (data["$blob"], inputs) == (blob.sha256, {"a": [1, {}, f"--help -- {ids['a']}"]})


def test_a_scheduled_program_receives_its_due_time(commands: Commands) -> None:
    start_script(commands, 'echo "\\"$TASKQUORUM_DUE_AT\\""')
    commands.client.put_schedule(commands.task_type, Task(commands.task_type), cron="0 6 29 2 *")
    backfill = commands.client.run_schedule(commands.task_type, due_at="2024-02-29T07:00:00+01:00")
    assert commands.client.wait(backfill.id, timeout_s=WAIT_S).result == "2024-02-29T06:00:00Z"
    assert commands.run(1).result == ""


def test_exit_codes_decide_the_outcome(commands: Commands) -> None:
    script = """read code
    [ "$code" = 9 ] && kill -9 $$
    [ "$code" = 65 ] && [ "$TASKQUORUM_ATTEMPT" -gt 1 ] && { echo 1 > "$TASKQUORUM_RESULT"; exit; }
    [ "$code" = 0 ] && echo "{'a': 1}" > "$TASKQUORUM_RESULT"
    seq 1000 >&2; exit "$code"
    """
    start_script(commands, script, "--no-retry-code", "2")
    retry = {"max_attempts": 2, "backoff_ms": 1}
    assert commands.run(65, retry=retry).result == 1
    for code, expected in {3: ("exit_3", True), 2: ("exit_2", False), 0: ("result_not_json", False)}.items():
        error = commands.run(code, retry=retry).error
        assert (error["code"], error["retryable"]) == expected
        assert error["message"].endswith("999\n1000" if code else "column 2 (char 1)")
    error = commands.run(9).error
    assert error["code"] == "exit_137" and "SIGKILL" in error["message"]


def test_output_arrives_while_the_program_runs_and_may_be_binary(commands: Commands) -> None:
    script = r"""printf 'caf\303'; sleep 0.05; printf '\251\n'
    until [ -e "$FOLDER/go" ]; do sleep 0.02; done
    printf 'bad \377\000 end\n' >&2"""
    start_script(commands, script)
    task, text = commands.submit(), ""
    for chunk in commands.client.output(task):
        text += chunk.text
        if text == "café\n":
            (commands.folder / "go").touch()
    assert text.startswith("café\nbad \ufffd") and text.endswith(" end\n")
    assert commands.client.wait(task, timeout_s=WAIT_S).result == "café"


@pytest.mark.slow
def test_endless_output_takes_bounded_memory(commands: Commands) -> None:
    script = 'yes | head -c 300000000; echo $$ > "$FOLDER/pids"; exec yes'
    agent = start_script(commands, script)
    task = commands.submit()
    processes = processes_of(commands)
    assert psutil.Process(agent.pid).memory_info().rss < 290_000_000
    commands.client.cancel(task)
    wait_until_gone(processes)
    assert commands.client.wait(task, timeout_s=WAIT_S).status == "cancelled"


@pytest.mark.parametrize("cause", ["cancel", "kill", "drain", "agent killed"])
@pytest.mark.slow_cases
def test_the_whole_group_gets_sigterm_and_then_sigkill(commands: Commands, cause: str) -> None:
    agent = start_script(commands, STUBBORN, "--kill-after", "2", "--grace", "0")
    task = commands.submit()
    processes = processes_of(commands)
    if cause in ("cancel", "kill"):
        commands.client.cancel(task, kill=cause == "kill")
        assert commands.client.wait(task, timeout_s=WAIT_S).status == "cancelled"
    elif cause == "drain":
        agent.kill(signal.SIGTERM)
        assert agent.wait_ended() == 0 and not any(map(is_running, processes))
        assert commands.client.get(task).status == "ready"
    else:
        agent.kill()
    wait_until_gone(processes)
    assert commands.wait_for_file("signal") == "TERM\n"
    until(lambda: not list(commands.folder.glob("taskquorum-exec-*")), "the task's files are removed", WAIT_S)


def test_a_timeout_stops_the_program_before_the_next_one_starts(commands: Commands) -> None:
    script = """read seconds
    [ -s "$FOLDER/pid" ] && kill -0 "$(cat "$FOLDER/pid")" && exit 1
    echo $$ > "$FOLDER/pid"; trap '' TERM; exec sleep "$seconds"
    """
    start_script(commands, script, "--kill-after", "1")
    assert commands.run(120, run_ms=500).error["code"] == "timeout"
    assert commands.run(0).succeeded


def test_background_processes_are_stopped_when_the_program_exits(commands: Commands) -> None:
    start_script(commands, 'sleep 120 & echo $! > "$FOLDER/left"')
    assert commands.run().succeeded
    assert not psutil.pid_exists(int(commands.wait_for_file("left")))


@pytest.mark.skipif(not shutil.which("setsid"), reason="needs setsid")
def test_a_daemon_that_keeps_the_pipes_open_does_not_block_the_task_or_become_a_zombie(commands: Commands) -> None:
    script = """read data; [ "$data" = true ] || exit 0
    setsid sh -c 'echo $$ > "$FOLDER/pids"; exec sleep 120' &
    until [ -s "$FOLDER/pids" ]; do sleep 0.02; done; echo done"""
    agent = start_script(commands, script)
    assert commands.run(True).result == "done"
    (daemon,) = processes_of(commands)
    daemon.kill()
    wait_until_gone([daemon])
    assert commands.run(False).succeeded
    assert psutil.Process(agent.pid).children() == []


def test_a_program_that_disappears_fails_the_attempt(commands: Commands) -> None:
    program = commands.folder / "program"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    commands.wait_for_status(commands.start("exec", str(program)), "up")
    program.unlink()
    assert commands.run().error["code"] == "program_not_started"


def test_a_program_that_a_supervisor_interrupts_runs_again(commands: Commands) -> None:
    agent = start_script(commands, """trap 'echo saved; exit 0' TERM; echo $PPID > "$FOLDER/pids"; sleep 120 & wait""")
    task_id = commands.submit(None, retry={"max_attempts": 1})
    (parent,) = processes_of(commands)
    for process in (parent, *parent.children(recursive=True)):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.terminate()
    agent.wait_ended()
    start_script(commands, "echo whole")
    assert commands.client.wait(task_id, timeout_s=WAIT_S).result == "whole"
