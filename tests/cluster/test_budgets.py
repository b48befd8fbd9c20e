"""Budgets and quotas on three real nodes, seen by clients and agents."""

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, ProblemError, Task, TaskFailed
from testkit.cluster import Cluster, until

pytestmark = pytest.mark.cluster

Serving = Callable[[Agent], AbstractContextManager[None]]


def test_a_task_waits_for_its_budget_and_says_so(shared: Cluster) -> None:
    """Scenario: one task has reserved 600 of 1,000 tokens → the next, of 700, waits and explains it; more money lets it in."""
    urls = [node.url for node in shared.nodes.values()]
    with Client(urls) as client:
        client.put_budget("b1", {"tokens": 1_000})
        first = client.submit(Task("nobody-does-this", budget="b1", cost_estimate={"tokens": 600}))
        second = client.submit(Task("nobody-does-this", budget="b1", cost_estimate={"tokens": 700}))
        assert "waits for budget b1: 400 tokens left, 700 needed" in client.explain(second.id)["why"]
        with pytest.raises(ProblemError) as refused:
            client.submit(Task("never-seen", budget="b1"))
        assert (refused.value.status, refused.value.code) == (400, "cost_estimate_needed")
        client.put_budget("b1", {"tokens": 2_000})
        assert client.budget("b1")["units"]["tokens"] == {"limit": 2_000, "reserved": 1_300, "spent": 0, "left": 700}
        for task in (first, second):
            client.cancel(task.id)
        assert client.budget("b1")["units"]["tokens"]["left"] == 2_000


def test_a_provider_that_turns_away_is_left_alone(shared: Cluster, serving: Serving) -> None:
    """Scenario: the first provider says 429 for a minute → the task is done with the second at once, as are all others."""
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
        began = time.monotonic()
        tasks = [client.submit(Task("call", quotas=["first", "second"])) for _ in range(6)]
        assert {client.wait(task.id, timeout_s=30).result for task in tasks} == {"second"}
        assert time.monotonic() - began < 30
        assert used.count("first") == 1
        assert client.quota("first")["closed_until"] is not None
        until(lambda: client.quota("second")["running"] == 0, "all places given back")
