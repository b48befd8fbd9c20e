"""Tests resource and deadline conflicts on three real nodes, including how an operator resolves them."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from itertools import islice

import pytest

from taskquorum import Agent, Client, Context, Task
from taskquorum.errors import ConflictError
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster


def test_explain_names_the_blocking_task_and_an_operator_can_change_the_winner(shared: Cluster) -> None:
    """`second` waits for a resource that `first` holds. After an operator makes `second` the winner, `first` waits instead."""
    urls = [node.url for node in shared.nodes.values()]
    with Client(urls) as client:
        since = client.conflicts().revision + 1
        first = client.submit(Task("none", writes=["doc:42"])).id
        second = client.submit(Task("none", writes=["doc:*"])).id
        assert client.explain(second)["held_back"][0]["detail"] == f"waits for task {first}, which writes doc:42"
        [conflict] = client.conflicts(task=second, open=True).items
        assert (conflict["kind"], conflict["subject"], conflict["winner"]) == ("resource", "doc:42", first)
        command = [sys.executable, "-m", "taskquorum", "conflicts"]
        arguments = ["resolve", conflict["id"], "--winner", second, "--json", "--server", urls[0]]
        shown = json.loads(subprocess.run([*command, *arguments], capture_output=True, check=True, timeout=60).stdout)
        assert (shown["winner"], shown["open"], shown["resolved"]) == (second, False, True)
        with pytest.raises(ConflictError, match="settled"):
            client.resolve_conflict(conflict["id"], first)
        assert client.explain(first)["held_back"][0]["detail"] == f"waits for task {second}, which writes doc:*"
        client.cancel(second)
        assert client.explain(first)["held_back"] == []
        client.cancel(first)
        told = [event.type for event in islice(client.watch(kinds=["conflict"], from_revision=since), 4)]
        assert told == ["found", "found", "resolved", "resolved"]


def test_a_deadline_is_a_conflict_as_soon_as_it_cannot_be_met(
    shared: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    """The leader learns how long `brief` takes, and then the only agent leaves.

    The next task fails under its conflict policy before its deadline, as soon as it can no longer finish in time.
    """
    urls = [node.url for node in shared.nodes.values()]
    agent = Agent(urls, slots=3)

    @agent.task("brief")
    async def brief(ctx: Context, data: object) -> None:
        # The leader learns this duration, so it has three seconds before the deadline to notice the conflict.
        await asyncio.sleep(3)

    with Client(urls) as client:
        with serving(agent):
            client.submit_many([Task("brief") for _ in range(3)], wait=True)
        deadline = datetime.now(UTC) + timedelta(seconds=6)
        task = client.submit(Task("brief", deadline=deadline, conflict_policy="reject"), wait=True)
        assert datetime.fromisoformat(task["completed_at"]) < deadline
        assert task.error is not None and task.error["code"] == "conflict"
        [record] = client.conflicts(task=task.id).items
        assert (record["kind"], record["why"]) == ("timing", "what cannot be in time is not begun")
