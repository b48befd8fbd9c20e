"""Streams leave a node that has no current data, and stay open during an ordinary election."""

import asyncio
import contextlib
import signal

import aiohttp
import pytest

from taskquorum import AsyncClient, Task
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster

CURRENT = ["/watch", "/watch?status=failed", "/tasks/changes", "/cluster/raft-log?follow=true"]
LOCAL = ["/watch?consistency=local", "/tasks/changes?consistency=local", "/cluster/raft-log?follow=true&consistency=local"]
DASHBOARD = "/ui/stream"


@contextlib.asynccontextmanager
async def reading(node, paths):
    """Opens a stream for each path, and yields for each a task that finishes when the stream ends."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=None)) as session:
        streams = {}
        for path in paths:
            response = await session.get(f"{node.url}/api/v1{path}")
            assert response.status == 200, await response.text()
            streams[path] = asyncio.create_task(response.read())
        try:
            yield streams
        finally:
            for stream in streams.values():
                stream.cancel()
            await asyncio.gather(*streams.values(), return_exceptions=True)


def still_open(streams):
    return [path for path, stream in streams.items() if not stream.done()]


async def next_key(watch):
    return (await asyncio.wait_for(anext(watch), TIMEOUT_S)).id


@pytest.mark.slow
async def test_a_node_that_is_cut_off_keeps_only_local_streams(nodes, links):
    node = nodes.follower()
    async with AsyncClient(nodes.servers) as client:
        task = await client.submit(Task("report"))
    current = [*CURRENT, f"/tasks/{task.id}/follow", f"/tasks/{task.id}/output"]
    async with reading(node, [*current, *LOCAL, DASHBOARD]) as streams:
        links.cut.add(node.name)
        await asyncio.wait([streams[path] for path in current], timeout=TIMEOUT_S)
        await asyncio.sleep(1)
        assert still_open(streams) == [*LOCAL, DASHBOARD]


async def test_a_watch_continues_on_another_node(nodes, links):
    node, leader = nodes.follower(), nodes.leader()
    async with AsyncClient([node.url, leader.url]) as watcher, AsyncClient(leader.url) as writer:
        await writer.kv_put("before", 1)
        watch = watcher.watch(kinds=["kv"], from_revision=1)
        assert await next_key(watch) == "before"
        links.cut.add(node.name)
        await writer.kv_put("after", 1)
        assert await next_key(watch) == "after"
        await watch.aclose()


@pytest.mark.slow
async def test_a_watch_with_one_address_waits_for_its_node_and_misses_nothing(nodes, links):
    node, leader = nodes.follower(), nodes.leader()
    async with AsyncClient(node.url, timeout_s=2) as watcher, AsyncClient(leader.url) as writer:
        await writer.kv_put("before", 1)
        watch = watcher.watch(kinds=["kv"], from_revision=1)
        assert await next_key(watch) == "before"
        following = asyncio.create_task(next_key(watch))
        async with reading(node, ["/watch"]) as streams:
            links.cut.add(node.name)
            await writer.kv_put("during", 1)
            await asyncio.wait_for(streams["/watch"], TIMEOUT_S)
        await asyncio.sleep(2.5)
        links.cut.clear()
        assert await following == "during"
        await watch.aclose()


@pytest.mark.slow
async def test_a_change_of_leader_ends_no_watch(nodes):
    leader = nodes.leader()
    node = nodes.follower()
    async with reading(node, CURRENT) as streams:
        leader.kill()
        await asyncio.to_thread(nodes.leader)
        await asyncio.sleep(4)
        assert still_open(streams) == CURRENT


@pytest.mark.slow
async def test_a_followed_task_leaves_a_frozen_leader(nodes):
    leader = nodes.leader()
    node = nodes.follower()
    async with AsyncClient(node.url) as client:
        task = await client.submit(Task("report"))
        async with reading(node, [f"/tasks/{task.id}/follow"]) as streams:
            leader.process.send_signal(signal.SIGSTOP)
            await asyncio.wait(streams.values(), timeout=TIMEOUT_S)
            leader.kill()
            assert still_open(streams) == []
