"""A result rests on the current values of the keys that its task has read, and on the current results of its dependencies."""

from uuid import uuid4

import pytest

from taskquorum import Agent, Client, Dag, Task, TaskFailed
from tests.support.fleet import agent_in_thread
from tests.support.isolated_programs import quote_from_checkpoint
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_a_checkpoint_from_an_earlier_attempt_is_discarded_if_its_key_has_changed(shared, isolation):
    url, name = shared.leader().url, uuid4().hex
    agent = Agent(url)
    agent.add(name, quote_from_checkpoint, isolation=isolation)
    with Client(url) as client, agent_in_thread(agent):
        client.kv_put(name, 10)
        task = client.submit(Task(name, name), wait=True)
        assert task.error["code"] == "interrupted"
        client.kv_put(name, 20)
        client.retry(task.id)
        assert client.wait(task.id, timeout_s=TIMEOUT_S).result == 20


def test_a_waiting_function_starts_again_when_its_dependency_is_retried(shared):
    """The agent keeps the function in memory during its wait, together with its old inputs."""
    agent = Agent(shared.leader().url, slots=2)

    @agent.task
    async def fetch(ctx, data):
        if ctx.attempt == 1:
            raise TaskFailed("offline", retryable=False)
        return 7

    @agent.task
    async def report(ctx, data):
        recorded = await ctx.step("copy", lambda: ctx.inputs["fetch"])
        if recorded is None:
            await ctx.sleep(600)
        return [recorded, ctx.inputs["fetch"]]

    first, second = str(uuid4()), str(uuid4())
    dependent = Task("report", id=second, name="report", dependencies=["fetch"], on_dependency_failure="run")
    with Client(shared.leader().url) as client, agent_in_thread(agent):
        graph = client.submit(Dag([Task("fetch", id=first, name="fetch"), dependent]))
        until(lambda: client.get(second).status == "delayed", "the report sleeps")
        client.retry(first)
        assert client.wait(graph.id, timeout_s=TIMEOUT_S).result == {"report": [7, 7]}


def test_the_preview_shows_that_steps_run_again_if_the_retry_reopens_a_dependency(shared):
    agent = Agent(shared.leader().url)

    @agent.task
    async def failing(ctx, data):
        await ctx.step("think", lambda: 1)
        await ctx.effect("pay", lambda: 2)
        raise TaskFailed("offline", retryable=False)

    first, second = str(uuid4()), str(uuid4())
    tasks = [
        Task("failing", id=first, name="first"),
        Task("failing", id=second, dependencies=["first"], on_dependency_failure="run"),
    ]
    with Client(shared.leader().url) as client, agent_in_thread(agent):
        client.submit(Dag(tasks), wait=True)
        actions = [[step["action"] for step in client.preview_retry(task)["steps"]] for task in (first, second)]
    assert actions == [["keep", "keep"], ["run_again", "keep"]]
