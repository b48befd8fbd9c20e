"""A function that is still stopping keeps its slot, claims and concurrency key, and releases them when it returns."""

import threading
from uuid import uuid4

import pytest

from taskquorum import Agent, Client, Task
from taskquorum.common.protocol import STOP_LABEL
from tests.support.fleet import agent_in_thread
from tests.support.stream_agent import StreamAgent
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster

ONE_HOUR = {STOP_LABEL: "3600000"}


class Stubborn:
    """An agent whose function ignores requests to stop. With the data "slow", it returns only when `may_return` is set."""

    def __init__(self, cluster, labels=ONE_HOUR, **options):
        self.type, self.events, self.may_return = f"work-{uuid4().hex}", [], threading.Event()
        self.agent = Agent(cluster.leader().url, labels=labels, **options)
        self.agent.add(self.type, self.run)

    def run(self, ctx, data):
        self.events.append(f"{data} starts")
        if data == "slow" and ctx.attempt == 1:
            ctx.stopping.wait(TIMEOUT_S)
            self.events.append("slow should stop")
            self.may_return.wait(TIMEOUT_S)
        self.events.append(f"{data} ends")

    async def run_as_step(self, ctx, data):
        await ctx.step("write", lambda: self.run(ctx, data))

    def wait_for(self, event):
        until(lambda: event in self.events, event)


@pytest.fixture
def client(shared):
    with Client(shared.leader().url) as client:
        yield client


@pytest.mark.parametrize(
    ("slots", "fields", "reason"),
    [(1, {}, "busy"), (2, {"writes": ["doc"]}, "still stopping"), (2, {"concurrency": {"key": "db", "max": 1}}, "limit")],
)
def test_the_next_task_starts_when_a_killed_function_has_returned(shared, client, slots, fields, reason):
    work = Stubborn(shared, slots=slots)
    with agent_in_thread(work.agent):
        slow = client.submit(Task(work.type, "slow", **fields))
        work.wait_for("slow starts")
        following = client.submit(Task(work.type, "next", **fields))
        client.cancel(slow.id, kill=True)
        work.wait_for("slow should stop")
        until(lambda: reason in client.explain(following.id)["why"], "the wait is explained")
        work.may_return.set()
        client.wait(following.id, timeout_s=TIMEOUT_S)
    assert work.events == ["slow starts", "slow should stop", "slow ends", "next starts", "next ends"]


@pytest.mark.parametrize("kill", [True, False])
def test_a_plain_step_of_an_interrupted_async_function_keeps_the_claims(shared, client, kill):
    work = Stubborn(shared, slots=3)
    work.agent.add("stepwise", work.run_as_step)
    with agent_in_thread(work.agent):
        slow = client.submit(Task("stepwise", "slow", writes=[work.type]))
        work.wait_for("slow starts")
        following = client.submit(Task(work.type, "next", writes=[work.type]))
        client.cancel(slow.id, kill=kill)
        work.wait_for("slow should stop")
        # These tasks give the agent the time in which it would report the stop.
        for _ in range(5):
            client.submit(Task(work.type, "unrelated"), wait=True)
        work.may_return.set()
        client.wait(following.id, timeout_s=TIMEOUT_S)
    assert work.events.index("slow ends") < work.events.index("next starts")


def test_the_wait_ends_after_the_time_in_the_agents_label(shared, client):
    work = Stubborn(shared, {STOP_LABEL: "200"}, slots=1)
    with agent_in_thread(work.agent):
        slow = client.submit(Task(work.type, "slow"))
        work.wait_for("slow starts")
        client.cancel(slow.id, kill=True)
        assert client.submit(Task(work.type, "next"), wait=True).status == "completed"
        assert "slow ends" not in work.events
        work.may_return.set()


def test_an_agent_that_shuts_down_keeps_its_claims_until_its_function_has_returned(shared, client):
    work, statuses = Stubborn(shared, drain_grace_s=0.05), []

    def watch():
        work.wait_for("slow should stop")
        statuses.append(client.get(slow.id).status)
        work.may_return.set()

    watcher = threading.Thread(target=watch)
    with agent_in_thread(work.agent):
        slow = client.submit(Task(work.type, "slow", writes=[work.type]))
        until(lambda: client.get(slow.id).status == "running", "the task runs")
        watcher.start()
    watcher.join()
    assert (statuses, client.get(slow.id).status) == (["running"], "ready")


def test_heartbeats_list_an_attempt_until_its_stop_is_confirmed(shared, client):
    agent = StreamAgent([shared.leader()], "by-hand", "by-hand", labels=ONE_HOUR)
    agent.register()
    task = client.submit(Task("by-hand"))
    [assignment] = until(agent.receive, "the task is assigned")
    client.cancel(task.id, kill=True)
    attempts = [{"task_id": task.id, "epoch": assignment["epoch"]}]
    heartbeat = ("POST", "/agents/by-hand/heartbeat", {"agent_epoch": agent.agent_epoch})
    assert agent.ask(*heartbeat).body["stopping"] == attempts
    assert agent.ask("POST", "/agents/by-hand/stopped", {"attempts": attempts}).status == 200
    assert agent.ask(*heartbeat).body["stopping"] == []
    agent.close()
