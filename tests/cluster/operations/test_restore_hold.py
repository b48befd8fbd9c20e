"""Tests that a restored cluster repeats and deletes nothing, with no option set."""

import json
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum import Agent, Client, Dag, Task, TaskFailed
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.later import retention_runs, set_date
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
DAY_S = 86_400


def command(*arguments, cluster=None):
    server = ["--server", cluster.servers] if cluster else []
    line = [sys.executable, "-m", "taskquorum", *map(str, arguments), *server]
    return subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)


def back_up(cluster, tmp_path):
    file = tmp_path / f"{cluster.directory.name}.tqb"
    assert command("backup", file, cluster=cluster).returncode == 0
    return file


def single(token=""):
    cluster = Cluster(1)
    node = cluster.nodes["node-1"]
    node.environment |= {"TASKQUORUM_ALLOW_SKIP_TIME": "1"} | ({"TASKQUORUM_ADMIN_TOKEN": token} if token else {})
    node.token = token
    return cluster


def restored(file, later_s=0, token=""):
    cluster = single(token)
    done = command("restore", file, "--data-dir", cluster.data["node-1"], "--node-id", "node-1")
    assert "taskquorum cluster confirm-restore" in done.stderr
    if later_s:
        set_date(cluster.nodes["node-1"], later_s)
    return cluster


def confirm(cluster, *options):
    done = command("cluster", "confirm-restore", "--yes", *options, cluster=cluster)
    assert done.returncode == 0, done.stderr
    return done.stdout


def shop(cluster, paid, fences):
    agent = Agent(cluster.servers, slots=4, drain_grace_s=0)

    def pay(order):
        paid.append(order)
        return "paid"

    @agent.task
    async def verified(ctx, order):
        fences.append(ctx.fence)
        return await ctx.effect("pay", pay, order, verify=lambda order: "paid" if order in paid else False)

    @agent.task
    async def unverified(ctx, order):
        return await ctx.effect("pay", pay, order)

    @agent.task
    async def checking(ctx, order):
        if not await ctx.step("is open", lambda: bool(paid)):
            raise TaskFailed("closed", "The shop is closed.", retryable=False)
        return await ctx.effect("pay", pay, order, verify=lambda order: "paid" if order in paid else False)

    @agent.task
    async def calling(ctx, order):
        return await ctx.call(Task("verified", order))

    @agent.task
    async def expanding(ctx, order):
        await ctx.expand([Task("calling", order)])

    return agent_in_thread(agent)


def test_no_effect_is_repeated_and_fences_rise(tmp_path):
    paid, fences = [], []
    tasks = [Task("verified", 1), Task("calling", 2), Task("expanding", 3), Dag([Task("verified", 4)]), Task("unverified", 5)]
    with single() as old, Client(old.servers) as client:
        ids = [client.submit(task).id for task in tasks]
        file = back_up(old, tmp_path)
        with shop(old, paid, fences):
            assert all(client.wait(task_id, timeout_s=60).succeeded for task_id in ids)
    lock_tokens = []
    for later_s in (0, 600):
        highest_fence = max(fences)
        fences.clear()
        with restored(file, later_s) as new, Client(new.servers) as client, shop(new, paid, fences):
            confirm(new)
            assert all(client.wait(task_id, timeout_s=60).succeeded for task_id in ids[:-1])
            question = until(lambda client=client: client.inbox()["questions"], "a person is asked")[0]
            assert "restore from a backup" in json.dumps(question)
            client.give_input(ids[-1], True)
            assert client.wait(ids[-1], timeout_s=60).succeeded
            assert sorted(paid) == [1, 2, 3, 4, 5]
            assert min(fences) > highest_fence
            assert client.submit(Task("unverified", 6), wait=True, timeout_s=60).result == "paid"
            paid.remove(6)
            lock_tokens.append(new.leader().call("POST", "/locks/a/acquire", {"owner": "me", "ttl_ms": 1000}).body["token"])
    assert lock_tokens[1] > lock_tokens[0] + 1_000_000


def test_a_fork_and_a_backfill_repeat_no_effect(tmp_path):
    paid = []
    with single() as old, Client(old.servers) as client:
        client.put_schedule("nightly", Task("verified", 1), cron="0 3 * * *")
        with shop(old, paid, []):
            failed = client.submit(Task("checking", 2), wait=True, timeout_s=60)
        file = back_up(old, tmp_path)
    paid += [1, 2]  # The earlier cluster goes on to run the schedule and to retry the task.
    with restored(file, 2 * DAY_S) as new, Client(new.servers) as client, shop(new, paid, []):
        [missed] = client.confirm_restore()["schedules"]
        ids = [client.run_schedule("nightly", due_at=missed["due_times"][0]).id, client.fork(failed.id, from_step=1)["id"]]
        assert ([client.wait(task_id, timeout_s=60).result for task_id in ids], paid) == (["paid", "paid"], [1, 2])


def test_nobody_is_asked_after_a_planned_move(tmp_path):
    paid = []
    with single() as old, Client(old.servers) as client:
        task_id = client.submit(Task("unverified", 1)).id
        file = back_up(old, tmp_path)
    with restored(file) as new, Client(new.servers) as client, shop(new, paid, []):
        confirm(new, "--nothing-ran")
        assert (client.wait(task_id, timeout_s=60).result, paid) == ("paid", [1])


def test_a_cluster_on_hold_serves_reads_and_does_nothing_else(tmp_path):
    with single() as old, Client(old.servers) as client:
        ended = client.submit(Task("nobody")).id
        client.cancel(ended)
        client.kv_put("plan", 1)
        client.put_schedule("nightly", Task("nobody"), cron="0 3 * * *")
        impatient = (
            old.leader().call("POST", "/tasks/distributed", {"task_type": "nobody", "timeouts": {"queue_ms": 12_000}}).body
        )
        due = client.submit(Task("nobody", not_before=datetime.now(UTC) + timedelta(days=1))).id
        file = back_up(old, tmp_path)
    with restored(file, 8 * DAY_S) as new, Client(new.servers) as client:
        node = new.leader()
        for method, path, body in [
            ("PUT", "/state/plan", {"value": 2}),
            ("POST", "/tasks/distributed", {"task_type": "nobody"}),
            ("POST", "/agents", {"id": "worker"}),
            ("DELETE", f"/tasks/distributed/{ended}", None),
            ("PUT", "/settings", {"retention": {"tasks_ms": 1000}}),
        ]:
            refusal = node.call(method, path, body)
            assert (refusal.status, refusal.body["code"]) == (503, "restore_unconfirmed"), path
            assert "taskquorum cluster confirm-restore" in refusal.body["detail"]
        assert "taskquorum cluster confirm-restore" in client.explain(due)["why"]
        until(lambda: "confirm-restore" in json.dumps(node.call("GET", "/cluster/status").body["alerts"]), "an alert names it")
        time.sleep(12)
        node.kill()
        new.restart(node)
        assert (client.kv_get("plan").value, client.get(due).status) == (1, "delayed")

        unconfirmed = command("cluster", "confirm-restore", cluster=new)
        assert (unconfirmed.returncode, "--yes" in unconfirmed.stderr) == (1, True)
        assert confirm(new).count("T03:00:00") == 8
        until(lambda: client.get(due).status == "ready", "the timers run again")
        assert client.get(impatient["id"]).status == "ready"
        until(lambda: client.schedule("nightly")["next_at"] > client.get(due)["not_before"], "the schedule has moved on")
        shown = client.schedule("nightly")
        assert (shown["last_task_id"], shown["owed"], shown["dropped"]) == (None, [], 0)

        client.put_document("settings", "", {"retention": {"agents_ms": 1000}})
        assert node.call("POST", "/agents", {"id": "witness", "task_types": ["other"]}).status < 300
        assert node.call("DELETE", "/agents/witness").status < 300
        until(lambda: retention_runs(new) and not client.agents().items, "retention has run", 60)
        assert client.get(ended).status == "cancelled"
        node.kill()
        set_date(node, 16 * DAY_S)
        new.restart(node)
        until(lambda: retention_runs(new) and node.call("GET", f"/tasks/distributed/{ended}").status == 404, "it expires", 60)


@pytest.mark.parametrize(("decision", "status"), [("--keep-tokens", 200), ("--revoke-tokens", 401)])
def test_a_stored_token_works_only_after_the_operator_has_kept_it(tmp_path, monkeypatch, decision, status):
    def read_with(cluster, token):
        return cluster.leader().call("GET", "/tasks/distributed", Authorization=f"Bearer {token['token']}")

    def new_token(cluster):
        return cluster.leader().call("POST", "/tokens", {"scopes": ["read"]}).body

    monkeypatch.setenv("TASKQUORUM_TOKEN", ADMIN)
    with single(ADMIN) as old:
        stored = new_token(old)
        file = back_up(old, tmp_path)
    forgetful = restored(file)
    checked = command("serve", "--check", "--data-dir", forgetful.data["node-1"])
    forgetful.stop()
    assert (checked.returncode != 0, "--admin-token-file" in checked.stderr) == (True, True)
    with restored(file, token=ADMIN) as new:
        assert "taskquorum token recover" in read_with(new, stored).body["detail"]
        fresh = new_token(new)
        assert read_with(new, fresh).status == 200
        assert new.leader().call("POST", "/cluster/confirm-restore", {}).body["code"] == "restored_tokens"
        undecided = command("cluster", "confirm-restore", "--yes", cluster=new)
        assert (undecided.returncode, stored["id"] in undecided.stdout, fresh["id"] in undecided.stdout) == (1, True, False)
        confirm(new, decision)
        assert (read_with(new, stored).status, read_with(new, fresh).status) == (status, 200)
        assert "not on hold" in confirm(new)
