"""Tests that agents and clients keep their leases and locks while a node shuts down or is paused."""

import asyncio
import signal
import threading
import time

import pytest

from taskquorum import Agent, Client, Task
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster

PAUSE_S = 6
"""How long the node is paused. This is longer than both an agent's lease and the lock's time to live."""


def restart(cluster, node):
    node.kill(signal.SIGTERM)
    cluster.restart(node)


def pause(cluster, node):
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_S)
    node.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize(("nodes", "fault"), [(1, restart), (3, restart), (1, pause)])
@pytest.mark.slow
def test_a_running_step_and_a_lock_survive(nodes, fault):
    calls, is_over = [], threading.Event()

    async def call_model():
        calls.append(1)
        await asyncio.to_thread(is_over.wait, TIMEOUT_S)

    async def job(ctx, data):
        await ctx.step("model", call_model)

    with Cluster(nodes) as cluster, Client(cluster.servers) as client:
        leader, agent = cluster.leader(), Agent(cluster.servers)
        agent.add("job", job)
        with agent_in_thread(agent):
            task = client.submit(Task("job"))
            until(lambda: calls, "the step runs")
            # This wait for a lock keeps its connection open, so the node takes five seconds to shut down.
            held = leader.call("POST", "/locks/report/acquire", {"owner": "first", "ttl_ms": 4_000 if nodes == 1 else 60_000})
            wanted = {"owner": "second", "ttl_ms": 4_000, "wait_ms": 30_000}
            threading.Thread(target=leader.try_call, args=("POST", "/locks/report/acquire", wanted, 30), daemon=True).start()
            until(lambda: leader.call("GET", "/locks/report").body["queue"], "the second owner waits")
            fault(cluster, leader)
            is_over.set()
            renewed = cluster.leader().call("POST", "/locks/report/renew", {"token": held.body["token"]})
            assert client.wait(task.id, timeout_s=TIMEOUT_S).succeeded
    assert (calls, renewed.status) == ([1], 200)


def test_a_wait_for_a_task_ends_when_the_node_shuts_down():
    with Cluster(1) as cluster:
        node, responses = cluster.leader(), []
        task_id = node.call("POST", "/tasks/distributed", {"task_type": "nobody"}).body["id"]
        wait = {"ids": [task_id], "wait_ms": 60_000}
        waiter = threading.Thread(target=lambda: responses.append(node.try_call("POST", "/tasks/wait", wait, 60)))
        waiter.start()
        waiter.join(1)
        node.kill(signal.SIGTERM)
        waiter.join()
        assert responses[0].body["left"] == 1
