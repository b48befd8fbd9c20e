"""Tests the deletion of tasks, the limit on a tenant's bytes, and that other tenants' tasks look like missing ones."""

import itertools
import json
import threading
import urllib.error
import urllib.request
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from typer.testing import CliRunner

from taskquorum import Agent, Client, Dag, Task
from taskquorum.cli.application import app
from taskquorum.errors import ConflictError, NotFoundError
from tests.support.cluster import LONG_LEASE_S, Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
ADMIN = "0123456789abcdef" * 4
WRITTEN = []


@pytest.fixture(scope="module")
def url():
    cluster = Cluster(1, settings=f"[node]\nlease_ms = {int(LONG_LEASE_S * 1000)}\n")
    (node,) = cluster.nodes.values()
    node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        agent = Agent(node.url, token=ADMIN, slots=4)
        agent.add("record", record)
        (thread := threading.Thread(target=agent.run)).start()
        yield node.url
        agent.stop()
        thread.join()


async def record(ctx, data):
    ctx.emit("secret")
    for _ in range(data.get("steps", 1)):
        await ctx.step("write", lambda: WRITTEN.append(ctx.task_id) or "x" * 40_000)
    if "child" in data:
        await ctx.call(Task("record", data["child"]))


def token_of(url, **limits):
    with Client(url, token=ADMIN) as admin:
        admin.put_document("tenants", tenant := uuid.uuid4().hex, limits)
        return admin.create_token(["submit", "read", "operate", "work"], tenant=tenant)["token"]


def send(url, token, method, path, body=None):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(url + path, None if body is None else json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def test_a_task_is_deleted_with_its_descendants_once_nothing_needs_it(url):
    with Client(url, token=token_of(url)) as client:
        task_id = client.submit(Task("record", {"child": {"child": {}}}), wait=True).id
        waiting = client.submit(Task("other", dependencies=[task_id])).id
        for one, reason in ((task_id, "needs its result"), (waiting, "has not finished")):
            with pytest.raises(ConflictError, match=reason):
                client.delete_task(one)
        assert len(list(client.search())) == 4
        client.cancel(waiting)
        with pytest.raises(ConflictError, match="cannot be deleted alone"):
            client.delete_task(client.steps(task_id)[-1]["child_id"])
        client.delete_task(task_id)
        assert [one.id for one in client.search()] == [waiting]
        for read in (client.get, client.steps, client.delete_task, lambda one: list(client.output(one))):
            with pytest.raises(NotFoundError):
                read(task_id)


def test_one_request_deletes_a_large_graph(url):
    with Client(url, token=token_of(url)) as client:
        graph = client.submit(Dag([Task("other", name=str(number)) for number in range(2_500)])).id
        client.cancel(graph)
        client.wait(graph)
        client.delete_task(graph)
        assert not list(client.search())


def test_steps_and_forks_count_against_the_limit(url):
    with Client(url, token=(token := token_of(url, max_bytes=100_000))) as client:
        large = client.submit(Task("record", {"steps": 4}), wait=True)
        assert large.succeeded and "max_bytes" in send(url, token, "POST", f"/api/v1/tasks/{large.id}/fork", {"from_step": 4})[1]
        assert client.wait(client.fork(large.id, from_step=1)["id"]).succeeded
        huge = client.submit(Task("record", {"steps": 9}), wait=True)
        assert huge.error["code"] == "too_many_steps" and len(client.steps(huge.id)) == WRITTEN.count(huge.id)
        assert "max_bytes" in send(url, token, "POST", f"/api/v1/tasks/{huge.id}/retry", {})[1]
        assert client.submit(Task("record"), wait=True).succeeded


def test_keys_count_against_the_limit(url):
    token, value = token_of(url, max_bytes=100_000), {"value": "x" * 60_000}
    requests = [
        ("PUT", "/api/v1/state/a", value, True),
        ("PUT", "/api/v1/state/a", value, True),
        ("PUT", "/api/v1/state/b", value, False),
        ("POST", "/api/v1/tasks/distributed", {"task_type": "other", "task_data": value}, False),
        ("DELETE", "/api/v1/state/a", None, True),
        ("PUT", "/api/v1/state/b", value, True),
    ]
    for *request, is_accepted in requests:
        status, text = send(url, token, *request)
        assert status < 300 if is_accepted else status == 429, text


def test_another_tenants_task_looks_like_a_missing_one(url):
    with Client(url, token=(owner := token_of(url))) as client:
        ids, token = (client.submit(Task("other")).id, str(uuid.uuid4())), token_of(url)
    routes = [line.split()[1:] for line in (Path(__file__).parents[2] / "api/operations.txt").read_text().splitlines()]
    routes = [route for route in routes if len(route) == 2 and "/tasks/" in route[1] and "{id}" in route[1]]
    assert len(routes) > 15
    for (method, path), body in itertools.product(routes, ({}, {"epoch": 1}, {"epoch": "x"})):
        sent = None if method in ("GET", "DELETE") else body
        foreign, missing = (send(url, token, method, path.replace("{id}", one), sent) for one in ids)
        assert foreign == missing, (method, path)
        assert (foreign[0], json.loads(foreign[1])["code"]) == (404, "not_found"), (method, path, sent)
    assert send(url, token, "GET", "/api/v1/tasks/distributed")[0] == 200
    status, shown = send(url, owner, "GET", f"/api/v1/tasks/distributed/{ids[0]}")
    assert (status, json.loads(shown)["status"]) == (200, "ready")


@pytest.mark.parametrize("counts", [(1, 1, 2), (2, 2, 1)])
def test_a_file_that_changes_between_one_line_and_several_creates_no_duplicate(url, tmp_path, counts):
    variables, codes = {"TASKQUORUM_TOKEN": (token := token_of(url))}, []
    for count in counts:
        (file := tmp_path / "tasks.json").write_text('{"task_type": "other"}\n' * count)
        codes.append(
            CliRunner().invoke(app, ["submit", str(file), "--idempotency-key", "k", "--server", url], env=variables).exit_code
        )
    with Client(url, token=token) as client:
        assert (codes, len(list(client.search()))) == ([0, 0, 1], counts[0])


def test_the_manuals_steps_remove_a_tenant(url):
    def run(token, command):
        done = CliRunner().invoke(app, command, env={"TASKQUORUM_SERVER": url, "TASKQUORUM_TOKEN": token})
        assert done.exit_code == 0, (command, done.output, done.exception)
        return done

    run(ADMIN, "tenant put leaving max_live=5")
    created = run(ADMIN, "token create --tenant leaving --scope read --scope submit --scope operate --days 1 --json")
    token = json.loads(created.stdout)["token"]
    run(token, "kv put leftover 1")
    with Client(url, token=token) as client:
        client.put_budget("leftover", each={"tokens": 10})
        client.put_document("schedules", "leftover", {"every_ms": 3_600_000, "task": {"task_type": "leftover"}})
        turn = client.submit(Task("leftover", session="leftover", budget="leftover/ada"))
        task = client.submit(Task("leftover"))

    run(token, "schedule delete leftover")
    run(token, f"cancel {turn.id} --kill")
    run(token, f"cancel {task.id} --kill")
    run(token, "session delete leftover")
    run(token, f"delete {task.id}")
    run(token, "kv delete leftover")
    assert "leftover/ada" in run(token, "budget list").stdout
    run(token, "budget delete leftover/ada")
    run(token, "budget delete leftover")
    for group in ("", "schedule", "session", "kv", "budget", "template", "types", "quota", "blob"):
        assert "leftover" not in run(token, f"{group} list").stdout
    run(ADMIN, f"token revoke {json.loads(created.stdout)['id']}")
    assert "other data are kept" in run(ADMIN, "tenant delete leaving").stderr


def test_a_tenant_with_tokens_or_schedules_is_not_deleted(url):
    with Client(url, token=ADMIN, tenant="staying") as admin:
        admin.put_document("tenants", "staying", {"max_live": 5})
        admin.put_document("schedules", "hourly", {"every_ms": 3_600_000, "task": {"task_type": "report"}})
        token_ids = [admin.create_token(["read"], tenant="staying")["id"] for _ in range(2)]
        admin.create_token(["read"], tenant="neighbour")
        variables = {"TASKQUORUM_SERVER": url, "TASKQUORUM_TOKEN": admin.create_token(["operate"], tenant="*")["token"]}

        refused = CliRunner().invoke(app, "tenant delete staying", env=variables)
        message = str(refused.exception)
        assert refused.exit_code == 1
        assert "still has 1 schedule and 2 unexpired tokens" in message
        assert all(f"taskquorum {command}" in message for command in ("schedule delete", "token revoke", "tenant reset"))
        assert not any(token_id in message for token_id in token_ids)

        for token_id in token_ids:
            admin.revoke_token(token_id)
        with pytest.raises(ConflictError, match=r"still has 1 schedule\.") as conflict:
            admin.delete_document("tenants", "staying")
        assert conflict.value.code == "tenant_in_use"
        assert admin.document("tenants", "staying")["max_live"] == 5

        admin.delete_document("schedules", "hourly")
        assert CliRunner().invoke(app, "tenant delete staying", env=variables).exit_code == 0
        with pytest.raises(NotFoundError):
            admin.document("tenants", "staying")


def test_a_tenant_can_be_deleted_once_its_token_has_expired(url):
    with Client(url, token=ADMIN) as admin:
        admin.put_document("tenants", "expiring", {})
        expires_at = datetime.now(UTC) + timedelta(seconds=3)
        admin.create_token(["read"], tenant="expiring", expires_at=expires_at)
    variables = {"TASKQUORUM_SERVER": url, "TASKQUORUM_TOKEN": ADMIN}
    until(lambda: CliRunner().invoke(app, "tenant delete expiring", env=variables).exit_code == 0, "the tenant is deleted")
    assert datetime.now(UTC) >= expires_at


def test_a_reset_lifts_a_tenants_limits_and_keeps_its_tokens(url):
    variables = {"TASKQUORUM_SERVER": url, "TASKQUORUM_TOKEN": ADMIN}
    with Client(url, token=ADMIN) as admin:
        admin.put_document("tenants", "growing", {"weight": 3, "max_live": 1})
        token = admin.create_token(["submit"], tenant="growing")["token"]
    shown = json.loads(CliRunner().invoke(app, "tenant reset growing --json", env=variables).stdout)
    assert (shown["weight"], shown["max_live"]) == (1, None)
    with Client(url, token=token) as client:
        assert len({client.submit(Task("unserved")).id for _ in range(2)}) == 2
    assert isinstance(CliRunner().invoke(app, "tenant reset misspelt", env=variables).exception, NotFoundError)
