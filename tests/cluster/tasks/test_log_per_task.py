"""Counts the log entries and log bytes that a trivial task takes through the SDK. The counts do not depend on the machine."""

import asyncio
import ctypes
import time
from typing import Any

import pytest

from bench.sdk.on_taskquorum import metric
from taskquorum import Agent, AsyncClient, Context, Task
from tests.support.cluster import Cluster, Node

pytestmark = pytest.mark.cluster

TASKS = 2_000
ENTRIES_PER_TASK_MAX = 0.05
"""Submits, assignments and results all travel in batches, and a busy machine only makes those batches larger."""
SUBMIT_BYTES_MAX = 120
ATTEMPT_BYTES_MAX = 300
"""This leaves room to log an attempt's start twice. On a slow machine, the agent's report and its heartbeat can both confirm it.

The limit is for an attempt and not for a task. However long the lease is, the leader assigns a task again if its agent stalls for
2 s before it confirms the start.
"""
STALLED_WRITE_S = 0.4
"""A write that takes this long counts as a stall. It is a fifth of the 2 s that an agent has to confirm a task's start."""


def _log(node: Node) -> tuple[float, float]:
    """Returns the number of entries and of bytes that the node has written to its log."""
    page = node.call("GET", "/metrics").raw.decode()
    return metric(page, "entries_applied_total"), metric(page, "log_batch_bytes_sum")


@pytest.mark.parametrize("stall_s", [0, 3])
@pytest.mark.slow_cases
async def test_a_trivial_task_takes_a_small_share_of_an_entry_and_few_bytes(stall_s: int) -> None:
    stalls = [stall_s]

    async def empty(ctx: Context, data: Any) -> int:
        if stalls:
            ctypes.PyDLL(None).sleep(stalls.pop())  # This holds the GIL, so the heartbeats stop too.
        return 1

    with Cluster(1) as cluster:
        node, stop = cluster.leader(), asyncio.Event()
        agent = Agent(node.url, id="agent-1", slots=TASKS)
        agent.add("empty", empty)
        async with AsyncClient(node.url) as client:
            entries_before, bytes_before = _log(node)
            submitted = await client.submit_many([Task("empty") for _ in range(TASKS)])
            _, bytes_submitted = _log(node)
            serving = asyncio.create_task(agent.serve(stop))
            try:
                finished = await client.wait_many([item.id for item in submitted], timeout_s=100)
                entries, bytes_finished = _log(node)
                revoked = metric(node.call("GET", "/metrics").raw.decode(), "attempts_unstarted_total")
            finally:
                stop.set()
                await serving
    assert [task.result for task in finished] == [1] * TASKS
    assert 0 < (entries - entries_before) / TASKS <= ENTRIES_PER_TASK_MAX
    assert 0 < (bytes_submitted - bytes_before) / TASKS <= SUBMIT_BYTES_MAX
    assert 0 < (bytes_finished - bytes_submitted) / (TASKS + revoked) <= ATTEMPT_BYTES_MAX


async def test_no_task_is_assigned_again_unless_the_agent_or_the_node_stalls() -> None:
    async def empty(ctx: Context, data: Any) -> int:
        return 1

    with Cluster(1) as cluster:
        node = cluster.leader()
        stop = asyncio.Event()
        agent = Agent(node.url, id="agent-1", slots=TASKS)
        agent.add("empty", empty)
        async with AsyncClient(node.url) as client:
            submitted = await client.submit_many([Task("empty") for _ in range(TASKS)])
            probing = asyncio.create_task(_slowest_write_s(client, stop))
            serving = asyncio.create_task(agent.serve(stop))
            try:
                await client.wait_many([item.id for item in submitted], timeout_s=100)
            finally:
                stop.set()
                slowest_s = await probing
                await serving
        revoked = metric(node.call("GET", "/metrics").raw.decode(), "attempts_unstarted_total")
    if revoked and slowest_s >= STALLED_WRITE_S:
        pytest.skip(f"a write took {slowest_s:.1f} s, so the leader may have been right to assign tasks again")
    assert revoked == 0


async def _slowest_write_s(client: AsyncClient, stop: asyncio.Event) -> float:
    """Writes a key until `stop` is set. A stall of the agent's event loop, the node or its disk delays one of the writes."""
    slowest_s = 0.0
    while not stop.is_set():
        began = time.monotonic()
        await client.kv_put("probe", 1)
        await asyncio.sleep(0.01)
        slowest_s = max(slowest_s, time.monotonic() - began)
    return slowest_s
