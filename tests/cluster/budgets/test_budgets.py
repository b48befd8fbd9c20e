"""Tests budgets and quotas on three real nodes, from the point of view of clients and agents."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task, TaskFailed
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

Serving = Callable[[Agent], AbstractContextManager[None]]


def test_a_task_waits_for_its_budget_and_explain_gives_the_reason(shared: Cluster) -> None:
    """With 600 of 1,000 tokens reserved, a task that needs 700 waits until the budget is raised."""
    urls = [node.url for node in shared.nodes.values()]
    with Client(urls) as client:
        client.put_budget("b1", {"tokens": 1_000})
        first = client.submit(Task("nobody-does-this", budget="b1", cost_estimate={"tokens": 600}))
        second = client.submit(Task("nobody-does-this", budget="b1", cost_estimate={"tokens": 700}))
        assert "waits for budget b1: 400 tokens left, 700 needed" in client.explain(second.id)["why"]
        client.put_budget("b1", {"tokens": 2_000})
        assert client.budget("b1")["units"]["tokens"] == {"limit": 2_000, "reserved": 1_300, "spent": 0, "left": 700}
        for task in (first, second):
            client.cancel(task.id)
        assert client.budget("b1")["units"]["tokens"]["left"] == 2_000


def test_a_provider_that_responds_with_429_is_avoided(shared: Cluster, serving: Serving) -> None:
    """The first provider responds with 429 and a delay of one minute, so this task and all others use the second provider."""
    urls = [node.url for node in shared.nodes.values()]
    agent, used = Agent(urls, id="callers", slots=4), []

    @agent.task("call")
    def work(ctx: Context, data: Any) -> str | None:
        used.append(ctx.quota)
        if ctx.quota == "first":
            raise TaskFailed("429", retry_after_ms=60_000)
        return ctx.quota

    with serving(agent), Client(urls) as client:
        client.put_quota("first", concurrency=1)
        client.put_quota("second")
        tasks = [client.submit(Task("call", quotas=["first", "second"])) for _ in range(6)]
        assert {client.wait(task.id, timeout_s=30).result for task in tasks} == {"second"}
        assert used.count("first") == 1
        assert client.quota("first")["closed_until"] is not None
        until(lambda: client.quota("second")["running"] == 0, "all quota slots are released")
