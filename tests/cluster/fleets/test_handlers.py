"""Tests `@agent.task(on=...)` and the watch's `status` filter on real nodes."""

import asyncio
import sys
from collections import Counter
from datetime import timedelta

import pytest

from taskquorum import Agent, Client, ForbiddenError, InvalidError, Task, TaskFailed
from taskquorum.agent.notices import handlers
from taskquorum.agent.steps.model_costs import warn
from tests.support.by_hand import HandAgent
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.fleet import agent_in_thread
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

HANDLER = """
from taskquorum import Agent
from taskquorum.agent.notices import handlers

handlers.INBOX_S = handlers.RETRY_S = 0.1
handlers.LOCK_S = 2
agent = Agent(slots=20)
agent.add("tell", lambda ctx, event: None, on=["failed", "question", "budget"])
agent.run()
"""


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(handlers, "INBOX_S", 0.1)
    monkeypatch.setattr(handlers, "RETRY_S", 0.1)


async def work(ctx, kind):
    match kind:
        case "raises":
            raise TaskFailed("broken", "it broke", retryable=False)
        case "spends":
            await ctx.step("spend", int, estimate={"tokens": 100})
        case "hangs":
            await asyncio.sleep(600)
        case "expires":
            await ctx.wait_for_signal("go", deadline=timedelta(seconds=0.2))
        case "waits":
            await ctx.wait_for_signal("go")
        case "asks":
            await ctx.ask("May I?")
        case "asks beside":
            await asyncio.gather(ctx.ask("Meanwhile?"), ctx.step("long", asyncio.sleep, 600))
        case "reply_failed" | "other_warning":
            warn(ctx, kind, "no reply")
            await ctx.step("end", int)
        case {"child": data}:
            await ctx.call(Task("work", data, labels={"own": "label"}))


def worker(cluster, **options):
    agent = Agent(cluster.servers, slots=50, drain_grace_s=0, **options)
    agent.task(work)
    return agent


def park(client, node, task_type):
    task_id = client.submit(Task(task_type)).id
    for number in range(3):
        agent = HandAgent(node, f"{task_type}-{number}", [task_type])
        agent.report(agent.take()[0], "start")
        HandAgent(node, agent.name, ["nothing"])
    return task_id


def cause_events(client, cluster, name):
    """Returns the kind and the source of each event."""
    client.put_budget(name, {"tokens": 1}, when_exhausted="ask")
    failing = [
        *(Task("work", data) for data in ("raises", "expires", "reply_failed", {"child": "raises"})),
        Task("work", "spends", max_cost={"tokens": 1}),
        Task("work", "hangs", run_ms=200, retry={"max_attempts": 1}),
        Task("work", "hangs", total_ms=200),
        Task("unserved", queue_ms=200),
    ]
    failed = [task.id for task in client.submit_many(failing)] + [park(client, cluster.leader(), name)]
    *asking, parent = (client.submit(Task("work", data)).id for data in ("asks", "asks beside", {"child": "asks"}))
    asking.append(until(lambda: client.list(parent=parent).items, "the child exists", 60)[0]["id"])
    client.submit_many([Task("work", "spends", budget=name), Task("work", "waits"), Task("work", "other_warning")])
    for task_id in failed:
        client.wait(task_id, timeout_s=60)
    return Counter([*(("failed", one) for one in failed), *(("question", one) for one in asking), ("budget", name)])


def events_of(client, handler):
    return [task.raw["task_data"] for task in client.search(task_type=handler)]


def told(client, handler="tell"):
    return Counter((event["kind"], event["task_id"] or event["budget"]) for event in events_of(client, handler))


def expect(client, expected, handler="tell"):
    """Ends with one more failure, which shows that the handler has seen everything before it."""
    expected["failed", client.submit(Task("work", "raises")).id] += 1
    until(lambda: told(client, handler) >= expected, "every event has a task", 90)
    assert told(client, handler) == expected


def wait_for_start(client, handler):
    until(lambda: client.kv_list(f"taskquorum.handler.{handler}").items, "the handler has started", 60)


def test_the_events_of_a_turn_name_its_session():
    with Cluster(1) as cluster, Client(cluster.servers) as client, agent_in_thread(worker(cluster)):
        with Process([sys.executable, "-c", HANDLER], environment={"TASKQUORUM_SERVER": cluster.servers}):
            wait_for_start(client, "tell")
            client.submit_many([Task("work", data, session=f"ann/{data}") for data in ("asks", "reply_failed")])
            until(lambda: len(events_of(client, "tell")) == 2, "both events have a task", 60)
        sessions = {event["kind"]: event["session"] for event in events_of(client, "tell")}
        assert sessions == {"question": "ann/asks", "failed": "ann/reply_failed"}


def test_each_event_starts_one_task_through_kills_and_expired_events():
    with Cluster(3, timers=QUICK_ELECTIONS) as cluster, Client(cluster.servers) as client, agent_in_thread(worker(cluster)):

        def handler():
            return Process([sys.executable, "-c", HANDLER], environment={"TASKQUORUM_SERVER": cluster.servers})

        client.submit(Task("work", "raises"), wait=True)
        with handler() as first:
            wait_for_start(client, "tell")
            expected = cause_events(client, cluster, "live")
            expect(client, expected)
            first.kill()
        expected += cause_events(client, cluster, "missed")
        revision = client.list().revision
        client.put_document("settings", "", {"retention": {"events_max": 1, "tasks_bytes_max": 1 << 30}})
        for node in cluster.alive:
            until(lambda node=node: has_expired(client, node, revision), "the events have expired", 90)
        client.put_document("settings", "", {"retention": {"events_max": 100_000}})
        with handler(), handler():
            expected.update(("failed", task.id) for task in client.submit_many([Task("work", "raises")] * 50))
            cluster.leader().kill()
            expect(client, expected)
        codes = {event["error"]["code"] for event in events_of(client, "tell") if event["kind"] == "failed"}
        assert codes >= {"broken", "budget_exhausted", "input_timeout", "parked", "reply_failed"} and "unknown" not in codes


def has_expired(client, node, revision):
    client.kv_put("another event", 1)
    answer = node.try_call("GET", f"/watch?from_revision={revision}&kinds=node", timeout_s=0.3)
    return answer is not None and answer.status == 410


def test_a_handler_and_its_children_cause_no_events(shared):
    agent = worker(shared)

    @agent.task(on=["failed", "question"])
    async def unlucky(ctx, event):
        await work(ctx, {"child": "asks"} if event["kind"] == "question" else "raises")

    agent.add("other", lambda *_: None, on=["failed", "question"])
    agent.add("choosy", lambda *_: None, on="failed", of="unserved")
    with Client(shared.servers) as client, agent_in_thread(agent):
        expected = Counter()
        for count in (1, 2):
            expected["question", client.submit(Task("work", "asks")).id] += 1
            until(lambda count=count: client.inbox()["count"] >= 2 * count, "the handler's child has asked", 60)
            expect(client, expected, "unlucky")
            until(lambda: client.list(task_type="unlucky", status="failed").items, "the handler has failed", 60)
        expect(client, expected, "other")
        chosen = client.submit(Task("unserved", queue_ms=1)).id
        assert until(lambda: told(client, "choosy"), "the chosen type has failed", 60) == {("failed", chosen): 1}


def test_a_retry_and_a_new_task_with_the_same_id_are_new_events(shared):
    name = "again"
    agent = worker(shared)
    agent.add(name, lambda *_: None, on="failed")
    with Client(shared.servers) as client, agent_in_thread(agent):
        task_id = client.submit(Task("work", "raises"), wait=True).id
        client.retry(task_id)
        expected = Counter({("failed", task_id): 2})
        expect(client, expected, name)
        client.delete_task(task_id)
        client.submit(Task("work", "raises", id=task_id))
        expected["failed", task_id] += 1
        expect(client, expected, name)


def test_a_handler_needs_its_scopes_and_serves_one_tenant():
    cluster = Cluster(1)
    (node,) = cluster.nodes.values()
    node.token = node.environment["TASKQUORUM_ADMIN_TOKEN"] = "an-admin-token-that-is-long-enough-to-pass"

    def agent_with(token, name):
        agent = worker(cluster, token=token)
        agent.add(name, lambda *_: None, on="failed")
        return agent

    with cluster, Client(node.url, token=node.token) as admin:
        for given, missing in (("read", "submit"), ("submit", "read")):
            with pytest.raises(ForbiddenError, match=f"lacks the scope `{missing}`"):
                asyncio.run(agent_with(admin.create_token(["work", given], tenant="red")["token"], "tell").serve())
        token = admin.create_token(["work", "read", "submit"], tenant="red")["token"]
        with (
            Client(node.url, token=token) as red,
            agent_in_thread(agent_with(token, "red")),
            agent_in_thread(agent_with(node.token, "plain")),
        ):
            wait_for_start(red, "red")
            wait_for_start(admin, "plain")
            expect(red, Counter(), "red")
            expect(admin, Counter(), "plain")


@pytest.mark.parametrize("bound_by", ["label", "token"])
def test_handlers_with_one_name_get_only_their_own_tenants_events(bound_by):
    cluster = Cluster(1)
    (node,) = cluster.nodes.values()
    node.token = node.environment["TASKQUORUM_ADMIN_TOKEN"] = "an-admin-token-that-is-long-enough-to-pass"
    handled = []

    def team(name, **options):
        async def notify(ctx, event):
            await asyncio.sleep(0.05)  # A busy agent makes the scheduler consider the other one.
            handled.append((name, event["task_id"]))

        agent = Agent(cluster.servers, slots=1, drain_grace_s=0, **options)
        agent.add("notify", notify, on="failed")
        return agent_in_thread(agent)

    with cluster, Client(node.url, token=node.token) as admin:
        token = admin.create_token(["work", "read", "submit"], tenant="red")["token"]
        binding = {"token": token} if bound_by == "token" else {"token": node.token, "labels": {"taskquorum.tenant": "red"}}
        with team("red", **binding), team("default", token=node.token):
            until(lambda: len(admin.agents().items) == 2, "both agents have registered")
            tenants = ["red"] * 12 + ["default"] * 2
            expected = [(tenant, admin.submit(Task("unserved", queue_ms=50, tenant=tenant)).id) for tenant in tenants]
            until(lambda: len(handled) >= len(expected), "every event is handled", 60)
    assert sorted(handled) == sorted(expected)


def test_a_watch_with_a_status_sends_only_those_events(shared):
    with Client(shared.servers) as client, agent_in_thread(worker(shared)):
        first = client.list().revision + 1
        ids = [client.submit(Task("work", data), wait=True).id for data in ("other_warning", "reply_failed", "raises")]
        events = client.watch(status="failed", or_warning="reply_failed", from_revision=first)
        assert [next(events).id, next(events).id] == ids[1:]
        with pytest.raises(InvalidError, match="status"):
            next(client.watch(or_warning="reply_failed"))


@pytest.mark.parametrize(
    ("options", "advice"),
    [({"on": "completed"}, "depends"), ({"on": ["fail"]}, "'failed'"), ({"on": []}, "empty"), ({"of": ["x"]}, "needs on=")],
)
def test_a_wrong_option_is_named(options, advice):
    with pytest.raises(ValueError, match=advice):
        Agent().add("tell", work, **options)
