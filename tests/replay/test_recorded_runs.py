"""What a real run records for the dashboard, how it is retried and forked, and how it is replayed locally."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Client, Context, Task
from taskquorum.errors import ConflictError, InvalidError
from taskquorum.testing import LocalCluster, ReplayMismatch, TaskEnvironment, TaskHistory, replay
from tests.replay import recorded_tasks
from tests.replay.recorded_tasks import agent, look_up, ran, support, work
from tests.support.cluster import LONG_LEASE_S

WAIT_S = 120.0
MODULE = recorded_tasks.__name__


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(lease_s=LONG_LEASE_S) as started:
        started.start_agent(agent)
        yield started


@pytest.fixture(scope="module")
def client(cluster: LocalCluster) -> Client:
    return cluster.client


def run(cluster: LocalCluster, task_type: str, data: Any, status: str, **options: Any) -> str:
    task_id = cluster.client.submit(Task(task_type, data, retry={"max_attempts": 1}, **options)).id
    cluster.wait_for(task_id, status, timeout_s=WAIT_S)
    return task_id


@pytest.fixture(scope="module")
def failed(cluster: LocalCluster) -> str:
    return run(cluster, "support", {"customer": 7}, "failed")


@pytest.fixture(scope="module")
def completed(cluster: LocalCluster) -> str:
    return run(cluster, "support", {"dispute_id": 5}, "completed")


@pytest.fixture(scope="module")
def sleeping(cluster: LocalCluster) -> str:
    return run(cluster, "remind", {"item": "tea"}, "delayed")


def by_name(client: Client, task_id: str) -> dict[str, Mapping[str, Any]]:
    return {step["name"]: step for step in client.steps(task_id)}


def actions(preview: Mapping[str, Any]) -> dict[str, str]:
    return {step["name"]: step["action"] for step in preview["steps"]}


def command(cluster: LocalCluster, *arguments: object, given: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "taskquorum", *map(str, arguments)],
        env={**os.environ, "TASKQUORUM_SERVER": cluster.url},
        cwd=Path(__file__).parents[2],
        input=given,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


# ---- what is recorded ----


def test_steps_have_their_start_model_tokens_and_input(client: Client, completed: str) -> None:
    steps = by_name(client, completed)
    assert list(steps) == ["fetch", "model", "look_up", "refund", "close"]
    assert all(step["notes"]["start_ms"] > 1.6e12 for step in steps.values())
    notes = steps["model"]["notes"]
    assert (notes["model"], notes["input_tokens"], notes["output_tokens"]) == ("gpt-4o-2024-08-06", 120, 30)
    assert notes["input"] == {"model": "gpt-4o", "content": [{"role": "user", "content": "Help! " * 1_000}]}
    assert steps["look_up"]["notes"]["input"] == {"args": [{"dispute_id": 5}]}


def test_retries_are_counted_and_inputs_are_off_by_default(cluster: LocalCluster, sleeping: str) -> None:
    notes = by_name(cluster.client, run(cluster, "retried", None, "completed"))["flaky"]["notes"]
    assert notes["retries"] == 2
    assert notes["duration_ms"] > 0
    assert not {"input", "input_key"} & by_name(cluster.client, sleeping)["write"]["notes"].keys()


def test_a_failure_names_its_step_and_shows_only_the_users_frames(client: Client, failed: str) -> None:
    raised_by = client.history(failed).journal["notes"]["raised_by"]
    assert (raised_by["name"], raised_by["error"]["message"]) == ("look_up", "'dispute_id'")
    lines = "\n".join(line["text"] for line in client.logs(failed)).splitlines()
    assert [line.rpartition(" in ")[2] for line in lines if line.startswith('  File "')] == ["support", "look_up"]


# ---- retry and fork ----


def test_a_fork_does_what_its_preview_says(client: Client, completed: str) -> None:
    steps = by_name(client, completed)
    for name, start in steps.items():
        preview = client.preview_retry(completed, from_step=start["number"], fork=True)
        ran.clear()
        fork = client.fork(completed, from_step=start["number"])
        assert client.wait(fork["id"], timeout_s=WAIT_S).result == ["a draft", 5, "support"]
        assert set(ran) == {step for step, action in actions(preview).items() if action == "run_again"}, name
        assert (preview["effects_kept"], preview["effects_run_again"]) == (fork["kept_count"], 0)
        assert preview["cost_kept"].get("tokens") == (None if "model" in ran else 150)


@pytest.mark.parametrize("result", [9, None, "x" * 100_000], ids=["number", "null", "large"])
def test_a_fork_can_replace_a_result(client: Client, failed: str, result: Any) -> None:
    number = by_name(client, failed)["look_up"]["number"]
    preview = client.preview_retry(failed, from_step=number, fork=True, replace=True)
    assert actions(preview) == {"fetch": "keep", "model": "keep", "look_up": "replace"}
    ran.clear()
    fork = client.fork(failed, from_step=number, result=result, idempotency_key=f"{result!r:.9}")
    assert client.wait(fork["id"], timeout_s=WAIT_S).result == ["a draft", result, "support"]
    assert client.fork(failed, from_step=number, result=result, idempotency_key=f"{result!r:.9}")["id"] == fork["id"]
    assert ran == {"refund": 1, "close": 1}
    assert by_name(client, fork["id"])["look_up"]["notes"]["replaced"]


def test_a_replaced_result_applies_to_one_retry_only(cluster: LocalCluster, client: Client) -> None:
    task_id = run(cluster, "support", {"dispute_id": 1}, "completed")
    client.retry(task_id, from_step=by_name(client, task_id)["close"]["number"], result="by hand")
    assert client.wait(task_id, timeout_s=WAIT_S).result[2] == "by hand"
    client.retry(task_id, from_step=by_name(client, task_id)["close"]["number"])
    assert client.wait(task_id, timeout_s=WAIT_S).result[2] == "support"


def test_a_replaced_result_does_not_go_to_another_call(cluster: LocalCluster, client: Client) -> None:
    task_id = run(cluster, "each", ["a", "b"], "completed")
    second = client.steps(task_id)[1]["number"]
    fork = client.fork(task_id, from_step=second, result="by hand")
    assert client.wait(fork["id"], timeout_s=WAIT_S).result == ["a", "by hand"]
    fork = client.fork(task_id, from_step=second, data=["c", "d"], result="by hand")
    finished = client.wait(fork["id"], timeout_s=WAIT_S)
    assert finished.result == ["c", "d"]
    assert "was not used" in str(finished.raw["warnings"])


def test_a_failed_effect_is_in_doubt_and_can_be_given_its_result(cluster: LocalCluster, client: Client) -> None:
    task_id = run(cluster, "pays", {}, "failed")
    preview = client.preview_retry(task_id)
    assert (actions(preview), preview["effects_run_again"]) == ({"pay": "verify"}, 1)
    client.retry(task_id, from_step=preview["steps"][0]["number"], result="paid")
    assert client.wait(task_id, timeout_s=WAIT_S).result == "paid"


def test_impossible_replacements_are_refused(client: Client, completed: str, sleeping: str) -> None:
    with pytest.raises(InvalidError, match="cannot be replaced"):
        client.fork(completed, from_step=by_name(client, completed)["refund"]["number"], result=1)
    with pytest.raises(InvalidError, match="Add from_step"):
        client.retry(completed, result=1)
    with pytest.raises(InvalidError, match="no step with the number 999"):
        client.preview_retry(completed, from_step=999)
    with pytest.raises(ConflictError, match="the task is delayed"):
        client.retry(sleeping, from_step=1, result=1)
    assert "signals_queued" not in client.get(sleeping).raw


def test_a_signal_cannot_replace_a_result(client: Client, sleeping: str) -> None:
    replacement = {"name": "send", "key": "", "n": 0, "generation": -2, "result": "by signal"}
    with pytest.raises(InvalidError, match="is reserved"):
        client.signal("taskquorum.result", replacement, task_id=sleeping)
    assert "signals_queued" not in client.get(sleeping).raw


def test_the_command_line_previews_and_replaces(cluster: LocalCluster, client: Client, failed: str) -> None:
    number = by_name(client, failed)["look_up"]["number"]
    shown = command(cluster, "retry", failed, "--dry-run").stdout.splitlines()
    assert [line.split("\t")[-1] for line in shown] == ["kept", "kept", "runs again"]
    assert client.get(failed).status == "failed"
    fork = json.loads(command(cluster, "fork", failed, "--from-step", number, "--result", "3", "--json").stdout)
    assert client.wait(fork["id"], timeout_s=WAIT_S).result[1] == 3


# ---- local replay ----


def test_a_file_replays_every_kind_of_call_without_running_anything(
    cluster: LocalCluster, client: Client, tmp_path: Path
) -> None:
    client.kv_put("limit", 3)
    data = {"file": client.upload_blob(b"given"), "$blob": "0" * 64}
    task_id = run(cluster, "everything", data, "input_required", dependencies=[run(cluster, "child", 1, "completed")])
    assert (replay(client.history(task_id), agent).ending) == "waiting"
    client.give_input(task_id, "yes")
    result = client.wait(task_id, timeout_s=WAIT_S).result
    client.kv_put("limit", 4)
    client.history(task_id).save(tmp_path / "task.json")
    ran.clear()
    before = client.get(task_id).raw
    report = replay(tmp_path / "task.json", agent)
    report.check()
    assert (report.ending, report.result, report.replayed) == ("completed", result, 6)
    assert (ran, client.get(task_id).raw) == ({}, before)
    history = TaskHistory.load(tmp_path / "task.json")
    assert history.data == data
    assert replay(TaskHistory(history.task, history.journal, history.inputs, history.keys), agent).verdict == "incomplete"


@pytest.mark.parametrize("forgets", [False, True])
def test_checkpoints_replay(cluster: LocalCluster, client: Client, forgets: bool) -> None:
    task_id = run(cluster, "rounds", forgets, "input_required")
    waiting = replay(client.history(task_id), agent)
    client.give_input(task_id, 2)
    client.wait(task_id, timeout_s=WAIT_S)
    ended = replay(client.history(task_id), agent)
    assert (waiting.verdict, waiting.ending, ended.verdict, ended.result) == ("same", "waiting", "same", 2)


def test_a_cancelled_task_replays_its_cleanup(cluster: LocalCluster, client: Client) -> None:
    task_id = run(cluster, "cleans_up", None, "delayed")
    client.cancel(task_id)
    cluster.wait_for(task_id, "cancelled", timeout_s=WAIT_S)
    report = replay(client.history(task_id), agent)
    assert (report.verdict, report.replayed) == ("same", 2)


async def other_arguments(ctx: Context, data: Any) -> None:
    await ctx.step("fetch", work, "fetch", {})


async def inserted(ctx: Context, data: Any) -> Any:
    await ctx.step("check", work, "check")
    return await support(ctx, data)


async def removed(ctx: Context, data: Any) -> None:
    await ctx.step("fetch", work, "fetch", data)


async def raises(ctx: Context, data: Any) -> Any:
    return (await ctx.step("fetch", work, "fetch", data))["missing"]


async def appended(ctx: Context, data: Any) -> None:
    await support(ctx, data)
    await ctx.effect("notify", work, "notify")


async def other_result(ctx: Context, data: Any) -> Any:
    return (await support(ctx, data))[:1]


async def other_match(ctx: Context, data: Any) -> None:
    await ctx.step("fetch", work, "fetch", data, match="v2")


@pytest.mark.parametrize(
    ("function", "code", "step"),
    [
        (other_arguments, "step_changed", "fetch"),
        (other_match, "step_changed", "fetch"),
        (inserted, "replay_diverged", "fetch"),
        (removed, "replay_diverged", "model"),
        (raises, "error_changed", "model"),
        (appended, "new_step", "notify"),
        (other_result, "result_changed", None),
    ],
)
def test_the_first_difference_is_reported(client: Client, completed: str, function: Any, code: str, step: str | None) -> None:
    ran.clear()
    report = replay(client.history(completed), function)
    assert report.difference is not None
    assert (report.verdict, report.difference.code, report.difference.step, ran) == ("different", code, step, {})
    assert report.notes == ()
    with pytest.raises(ReplayMismatch, match="differs from the history"):
        report.check()


def test_a_failure_becomes_a_regression_test(client: Client, failed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    history = client.history(failed)
    ran.clear()
    report = replay(history, support)
    assert (report.verdict, report.ending, repr(report.error), ran) == ("same", "failed", "KeyError('dispute_id')", {})
    with pytest.raises(KeyError):
        TaskEnvironment.from_history(history).run(support)
    monkeypatch.setattr(recorded_tasks, look_up.__name__, lambda row: row.get("dispute_id"))
    assert TaskEnvironment.from_history(history).run(support) == ["a draft", None, "support"]
    assert ran == {"look_up": 1, "refund": 1, "close": 1}


def test_one_command_checks_a_deploy_against_sleeping_tasks(cluster: LocalCluster, sleeping: str) -> None:
    same = command(cluster, "replay", "--type", "remind", f"{MODULE}:remind")
    assert (same.returncode, same.stdout) == (0, "Replayed 1 tasks: 1 match, 0 differ, 0 could not be checked.\n")
    changed = command(cluster, "replay", "--type", "remind", f"{MODULE}:remind_checked", "--json")
    [report] = json.loads(changed.stdout)["items"]
    assert (changed.returncode, report["task_id"], report["difference"]["number"]) == (3, sleeping, 1)


def test_the_debugger_opens_where_the_code_differs(cluster: LocalCluster, sleeping: str, tmp_path: Path) -> None:
    file = tmp_path / "task.json"
    assert command(cluster, "history", sleeping, "--output", file).returncode == 0
    done = command(cluster, "replay", file, f"{MODULE}:remind_checked", "--pdb", given="p order\nc\n")
    assert done.returncode == 3
    assert "calls the step 'check' where the recorded run called the step 'write'" in done.stdout
    assert "(Pdb) {'item': 'tea'}" in done.stdout
