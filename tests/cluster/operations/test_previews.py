"""Tests that an action does what its preview showed, or nothing, whatever has happened in between."""

import uuid
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from taskquorum import Agent, Client, Dag, Task, TaskFailed
from taskquorum.cli import task_search
from taskquorum.client import search
from taskquorum.errors import ConflictError
from tests.support.cluster import Cluster, Node
from tests.support.fleet import agent_in_thread

pytestmark = pytest.mark.cluster

broken = set()


def paid(ctx, name, money):
    def pay():
        if name in broken:
            raise TaskFailed("broken", retryable=False)
        ctx.add_cost(money=money)

    ctx.step("pay", pay)


def work(ctx, name):
    ctx.step("prepare", lambda: ctx.add_cost(money=1))
    paid(ctx, name, 10)


def charge(ctx, data):
    paid(ctx, "", 100)
    ctx.effect("card", lambda: "charged")


def order(ctx, topic):
    ctx.step("outline", lambda topic: ctx.add_cost(money=7), topic)
    ctx.call(Task("charge"))
    ctx.step("publish", lambda: ctx.add_cost(money=2))


def unrecorded(ctx, data):
    ctx.add_cost(money=5)
    raise TaskFailed("broken", retryable=False)


def job(ctx, name):
    ctx.call(Dag([Task("work", "good", name="good"), Task("work", name, name="bad", dependencies=["good"])]))


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1) as cluster:
        agent = Agent(cluster.servers, slots=4, drain_grace_s=0)
        for function in (work, charge, order, unrecorded, job):
            agent.add(function.__name__, function)
        with agent_in_thread(agent):
            yield cluster.leader()


@pytest.fixture
def client(node):
    with Client(node.url) as opened:
        yield opened


def new_name():
    return uuid.uuid4().hex


def failed(client, task_type, **options):
    broken.add(name := new_name())
    task = client.submit(Task(task_type, name, **options), wait=True)
    assert task.status == "failed"
    return task.id, name


def step_number(client, task_id, name):
    return next(step["number"] for step in client.steps(task_id) if name in (step["name"], step["kind"]))


# ---- every action, with a change in between ----


class Action(NamedTuple):
    """`outcome` returns the tasks that the action has changed, and `shown` those that a preview names."""

    preview_path: str
    path: str
    body: dict
    interfere: object
    shown: object
    outcome: object


def cancelled_among(client, ids):
    return {task_id for task_id in ids if client.get(task_id).status == "cancelled"}


def affected(preview):
    return {task["task_id"] for task in preview["affected"] if task["change"] == "cancelled"}


def deciding(client):
    resource = f"doc:{new_name()}"
    ids = [client.submit(Task("nobody", writes=[resource], protect_claims=True)).id for _ in range(2)]
    (conflict,) = client.conflicts(task=ids[1], open=True).items
    path = f"/conflicts/{conflict['id']}"

    def overtake():
        ids.append(client.submit(Task("nobody", writes=[resource], priority=9, conflict_policy="wait")).id)

    body = {"winner": ids[1], "loser": "cancel"}
    preview_path = f"{path}/preview?winner={ids[1]}&loser=cancel"
    return Action(preview_path, f"{path}/resolve", body, overtake, affected, lambda _: cancelled_among(client, ids))


def running_now(client):
    name = new_name()
    client.put_schedule(name, Task("nobody"), every=86_400, overlap="cancel")
    ids = []
    path = f"/schedules/{name}"
    return Action(
        f"{path}/preview", f"{path}/run", {}, lambda: ids.append(client.run_schedule(name).id), affected,
        lambda _: cancelled_among(client, ids),
    )  # fmt: skip


def rewinding(client, verb):
    task_id, name = failed(client, "work")
    path = f"/tasks/{task_id}"

    def retry_once():
        client.retry(task_id)
        assert client.wait(task_id).status == "failed"
        broken.discard(name)

    def repeated(answer):
        assert client.wait(answer["id"]).status == "completed"
        return {step["name"] for step in client.steps(answer["id"]) if step["revision"] > answer["revision"]}

    number = step_number(client, task_id, "prepare")
    preview_path = f"{path}/steps/preview?from_step={number}&fork={str(verb == 'fork').lower()}"

    def shown(preview):
        return {step["name"] for step in preview["steps"] if step["action"] == "run_again"}

    return Action(preview_path, f"{path}/{verb}", {"from_step": number}, retry_once, shown, repeated)


@pytest.mark.parametrize(
    "prepare",
    [deciding, running_now, lambda client: rewinding(client, "retry"), lambda client: rewinding(client, "fork")],
    ids=["decide", "run_now", "retry", "fork"],
)
def test_an_action_does_what_its_latest_preview_showed_or_nothing(node, client, prepare):
    def all_tasks():
        return {task.id: task["revision"] for task in client.search()}

    action = prepare(client)
    old = node.call("GET", action.preview_path).body
    action.interfere()
    before = all_tasks()
    new = node.call("GET", action.preview_path).body

    refused = node.call("POST", action.path, {**action.body, "preview": old["preview"]})
    assert (refused.status, refused.body["field"]) == (412, "/preview")
    assert all_tasks() == before

    done = node.call("POST", action.path, {**action.body, "preview": new["preview"]})
    assert done.status < 300
    assert action.outcome(done.body) == action.shown(new) != set()


@pytest.mark.parametrize("verb", ["cancel", "retry"])
def test_the_command_line_changes_only_the_tasks_that_were_confirmed(node, client, monkeypatch, verb):
    labels = {"batch": new_name()}
    late, early = (client.submit(Task("nobody", labels=labels, not_before=when)).id for when in ("2999-01-01T00:00:00Z", None))
    filters = {"status": "ready"}
    if verb == "retry":
        late = client.submit(Task("work", labels["batch"], labels=labels, not_before="2999-01-01T00:00:00Z")).id
        broken.add(labels["batch"])
        early, _ = failed(client, "work", labels=labels)
        filters = {}
    revisions = {}

    def confirm(action, tasks):
        assert tasks == "1 task"
        client.reschedule(late, not_before="2000-01-01T00:00:00Z")
        client.wait(late, until="failed" if verb == "retry" else "ready")
        revisions.update({task_id: client.get(task_id)["revision"] for task_id in (early, late)})

    monkeypatch.setattr(task_search, "_confirm", confirm)
    task_search.change_all(node.url, verb, {"label": f"batch={labels['batch']}", **filters}, dry_run=False, yes=False, json=True)
    assert [task_id for task_id, revision in revisions.items() if client.get(task_id)["revision"] != revision] == [early]


def test_a_confirmed_cancellation_in_several_requests_releases_no_task(client, monkeypatch):
    monkeypatch.setattr(search, "BATCH_ITEMS_MAX", 2)
    labels = {"batch": new_name()}
    members = [Task("nobody", name=f"n{number}", labels=labels) for number in range(3)]
    ids = [client.submit(Dag(members, labels=labels)).id, client.submit(Task("nobody", labels=labels)).id]
    ids += [client.submit(Task("nobody", dependencies=[ids[1]], labels=labels)).id for _ in range(3)]
    filters = {"label": f"batch={labels['batch']}"}
    confirmed = client.cancel_many(dry_run=True, **filters).ids
    assert client.cancel_many(ids=confirmed, id="ffffffff", **filters).matched == 0
    client.cancel_many(ids=confirmed, **filters)
    assert [client.get(task_id).status for task_id in ids] == ["cancelled"] * 5


def test_a_confirmed_retry_in_several_requests_resumes_a_graph_once(client, monkeypatch):
    broken.add(name := new_name())
    graph = client.submit(Dag([Task("work", name, name=f"n{number}") for number in range(4)], join="any"), wait=True)
    confirmed = client.retry_many(parent=graph.id, dry_run=True).ids
    send = search.SearchCalls._bulk

    async def send_and_let_fail(self, body):
        answer = await send(self, body)
        await self.wait(graph.id)
        return answer

    monkeypatch.setattr(search, "BATCH_ITEMS_MAX", 2)
    monkeypatch.setattr(search.SearchCalls, "_bulk", send_and_let_fail)
    client.retry_many(ids=confirmed, parent=graph.id)
    assert [task["attempts"] for task in client.search(parent=graph.id)] == [2] * 4


# ---- what a preview counts ----


def fates(preview):
    return {task["task_name"] or task["task_type"]: task["action"] for task in preview["tasks"]}


def spent(client, task_id):
    return client.cost(task_id)["total"]["money"]


def test_with_new_data_no_cost_is_promised_to_be_saved(client):
    task = client.submit(Task("order", "cats"), wait=True)
    number = step_number(client, task.id, "publish")
    assert client.preview_retry(task.id, from_step=number, fork=True)["cost_kept"] == {"money": 107}
    preview = client.preview_retry(task.id, from_step=number, fork=True, new_data=True)
    assert [step["action"] for step in preview["steps"]] == ["if_unchanged", "if_unchanged", "run_again"]
    assert (preview["cost_kept"], preview["cost_if_unchanged"], preview["cost_run_again"]) == ({}, {"money": 107}, {"money": 2})


def test_the_cost_and_the_effects_of_a_repeated_child_are_counted(client):
    task = client.submit(Task("order", "dogs"), wait=True)
    preview = client.preview_retry(task.id, from_step=step_number(client, task.id, "outline"))
    assert [(one["task_type"], one["action"], one["effects"]) for one in preview["tasks"]] == [("charge", "run_again", ["card"])]
    assert (preview["effects_run_again"], preview["cost_run_again"]) == (1, {"money": 109})


def test_a_graph_that_continues_differs_from_one_that_runs_again(client):
    task_id, name = failed(client, "job")
    broken.discard(name)
    plain = client.preview_retry(task_id)
    assert fates(plain).items() >= {"good": "keep", "bad": "continue"}.items()
    assert (plain["cost_kept"], plain["cost_run_again"]) == ({"money": 12}, {})

    number = client.steps(task_id)[0]["number"]
    again = client.preview_retry(task_id, from_step=number)
    assert fates(again).items() >= {"good": "run_again", "bad": "run_again"}.items()
    assert (again["cost_kept"], again["cost_run_again"]) == ({}, {"money": 12})
    client.retry(task_id, from_step=number)
    client.wait(task_id)
    assert spent(client, task_id) == 12 + 12 + 10


def test_a_preview_names_the_rival_that_a_retry_cancels_and_the_cost_outside_steps(client):
    claim = {"writes": [f"doc:{new_name()}"]}
    policy = {"rule": "priority", "loser": "cancel"}
    task = client.submit(Task("unrecorded", **claim, priority=5, conflict_policy=policy), wait=True)
    rival = client.submit(Task("nobody", **claim))
    preview = client.preview_retry(task.id)
    assert (affected(preview), preview["cost_run_again"]) == ({rival.id}, {"money": 5})
    client.retry(task.id)
    assert client.get(rival.id).status == "cancelled"


def test_the_preview_of_a_retry_that_would_be_refused_is_refused(client):
    task_id, _ = failed(client, "job")
    graph_id = client.steps(task_id)[0]["child_id"]
    (member,) = client.search(parent=graph_id, status="failed")
    assert member["awaited_by"]["task_id"] == task_id
    assert member["failed_on"] == client.agents().items[0]["agent_id"]
    with pytest.raises(ConflictError, match=task_id):
        client.preview_retry(member.id)
    preview = client.retry_many(parent=graph_id, dry_run=True)
    assert (preview.matched, preview.ids, list(preview.errors)) == (1, [], [member.id])
