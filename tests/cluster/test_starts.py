"""Concurrency keys, rates and gangs on three real nodes, seen by the agent that gets the tasks."""

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from itertools import pairwise
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from taskquorum.client.task import Submitted
from testkit.cluster import Cluster

pytestmark = pytest.mark.cluster

Serving = Callable[[Agent], AbstractContextManager[None]]


def test_what_tasks_ask_for_their_start_holds(shared: Cluster, serving: Serving) -> None:
    """Eight slots are free. Of six tasks with a key two run at a time, three at 120 a minute start half a second apart, and
    a gang of three runs together."""
    urls = [node.url for node in shared.nodes.values()]
    agent = Agent(urls, id="starts", slots=8)
    ran: dict[str, list[tuple[float, float]]] = {"key": [], "rate": [], "gang": []}

    @agent.task("starts")
    def work(ctx: Context, data: Any) -> None:
        began = time.monotonic()
        ctx.wait(0.4)
        ran[data].append((began, time.monotonic()))

    tasks = [Task("starts", "key", concurrency={"key": "k", "max": 2}) for _ in range(6)]
    tasks += [Task("starts", "rate", rate_limit={"key": "r", "per_minute": 120}) for _ in range(3)]
    tasks += [Task("starts", "gang", gang={"id": "g", "size": 3}) for _ in range(3)]
    with serving(agent), Client(urls) as client:
        for submitted in [client.submit(task) for task in tasks]:
            assert client.wait(submitted.id, timeout_s=30).status == "completed"
    for began, _ in ran["key"]:
        assert sum(start <= began < end for start, end in ran["key"]) <= 2
    starts = sorted(began for began, _ in ran["rate"])
    assert min(later - earlier for earlier, later in pairwise(starts)) > 0.4
    assert max(began for began, _ in ran["gang"]) < min(end for _, end in ran["gang"])


def test_a_full_agent_has_its_next_task_at_hand_until_another_has_room(shared: Cluster, serving: Serving) -> None:
    """One slot is taken. The next task is fetched ahead, and begins under that very epoch when the slot frees. The one after it
    is fetched ahead too, but another agent registers and gets it first."""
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
        """Until the agent without room has the task at hand."""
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
        assert "full has fetched it ahead" in client.explain(second.id)["why"]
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
