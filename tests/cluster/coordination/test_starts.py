"""Tests concurrency keys, rate limits, gangs and prefetching on three real nodes, as seen by the agent."""

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from taskquorum import Agent, Bid, Client, Context, Task
from taskquorum.client.task import Submitted
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

Serving = Callable[[Agent], AbstractContextManager[None]]


def test_concurrency_keys_rate_limits_and_gangs_are_enforced(shared: Cluster, serving: Serving) -> None:
    """The agent has eight free slots, so only the tasks' own options limit when they start.

    Six tasks with a concurrency key run two at a time. Three tasks limited to 120 per minute start half a second apart. A gang of
    three tasks runs together.
    """
    urls = [node.url for node in shared.nodes.values()]
    agent = Agent(urls, id="starts", slots=8)
    ran: dict[str, list[tuple[float, float]]] = {"key": [], "rate": [], "gang": []}
    gang = threading.Barrier(3)

    @agent.task("starts")
    def work(ctx: Context, data: Any) -> None:
        began = time.monotonic()
        if data == "gang":
            gang.wait(30)
        else:
            ctx.wait(0.4)
        ran[data].append((began, time.monotonic()))

    tasks = [Task("starts", "key", concurrency={"key": "k", "max": 2}) for _ in range(6)]
    tasks += [Task("starts", "rate", rate_limit={"key": "r", "per_minute": 120}) for _ in range(3)]
    tasks += [Task("starts", "gang", gang={"id": "g", "size": 3}) for _ in range(3)]
    with serving(agent), Client(urls) as client:
        before = time.monotonic()
        for submitted in [client.submit(task) for task in tasks]:
            assert client.wait(submitted.id, timeout_s=30).status == "completed"
    for began, _ in ran["key"]:
        assert sum(start <= began < end for start, end in ran["key"]) <= 2
    starts = sorted(began for began, _ in ran["rate"])
    # A slow machine can delay one start and so shorten the gap to the next, but it cannot make any start earlier.
    assert [began - before > 0.45 * position for position, began in enumerate(starts)] == [True] * 3
    assert len(ran["gang"]) == 3 and not gang.broken


def test_a_full_agent_prefetches_a_task_until_another_agent_has_room(shared: Cluster, serving: Serving) -> None:
    """An agent with one busy slot prefetches the second task, and starts it with the same epoch when the slot is free.

    It also prefetches the third task, but that task is recalled when another agent registers.
    """
    urls = [node.url for node in shared.nodes.values()]
    leader = shared.leader()
    turns = [threading.Event() for _ in range(3)]
    ran: dict[int, str] = {}

    def agent(name: str) -> Agent:
        made = Agent(urls, id=name, slots=1)

        @made.task("turns")
        def work(ctx: Context, data: int) -> None:
            ran[data] = name
            while not turns[data].is_set():
                ctx.wait(0.02)

        return made

    def fetched(submitted: Submitted) -> None:
        """Waits until the full agent has prefetched the task."""
        with Client(leader.url) as watching:
            events = watching.watch(task=submitted.id, from_revision=submitted.revision)
            next(event for event in events if event.type == "fetched_ahead")
        at_hand = leader.call("GET", "/agents/full").body["fetched_ahead"]
        assert [one["task_id"] for one in at_hand] == [submitted.id]

    def story(task_id: str) -> list[tuple[str, int]]:
        return [(one["type"], one["epoch"]) for one in leader.call("GET", f"/tasks/{task_id}/events").body["items"]]

    with serving(agent("full")), Client(urls) as client:
        _, second, third = (client.submit(Task("turns", turn, idempotent=True)) for turn in range(3))
        fetched(second)
        assert "full has prefetched it" in client.explain(second.id)["why"]
        turns[0].set()
        fetched(third)
        with serving(agent("other")):
            turns[2].set()
            assert client.wait(third.id, timeout_s=20).status == "completed"
            turns[1].set()
            assert client.wait(second.id, timeout_s=20).status == "completed"
    assert ran == {0: "full", 1: "full", 2: "other"}
    assert ("fetched_ahead", 0) in story(second.id) and ("assigned", 1) in story(second.id)
    told = story(third.id)
    assert told.index(("fetched_ahead", 0)) < told.index(("recalled", 1)) < told.index(("assigned", 2))


def test_the_lowest_fractional_bid_wins_and_keeps_the_rate_limit(shared, serving):
    url = shared.leader().url
    agents = {cost: Agent(url, slots=3) for cost in (0.45, 0.02)}
    for cost, agent in agents.items():
        agent.add("priced", lambda ctx, data, cost=cost: cost)
        agent.bid("priced")(lambda call, cost=cost: Bid(p90_ms=60_000, cost=cost))
    terms = {"negotiate": {"about": "capability", "round_ms": 20_000}, "rate_limit": {"key": "priced", "per_minute": 120}}
    with Client(url) as client, serving(agents[0.45]), serving(agents[0.02]):
        until(lambda: sum(one["task_types"] == ["priced"] for one in client.agents().items) == 2, "both agents have registered")
        began = time.monotonic()
        tasks = client.submit_many([Task("priced", **terms) for _ in range(3)], wait=True)
        assert time.monotonic() - began > 0.9
    assert [task.result for task in tasks] == [0.02] * 3
