"""A read that names a revision needs no round trip to the leader, and never sees an older state."""

import re

import pytest

from taskquorum import AsyncClient, ServerUnreachableError, Task
from taskquorum.integrations.ai_sdk import chat_stream
from tests.support.fleet import double, fleet_of, sibling

pytestmark = pytest.mark.cluster


def read_rounds(cluster):
    texts = [node.call("GET", "/metrics").raw.decode() for node in cluster.alive]
    return sum(int(re.search(r"^taskquorum_read_index_seconds_count\S* (\d+)", text, re.MULTILINE)[1]) for text in texts)


def test_a_node_that_lacks_the_revision_does_not_respond_from_its_own_state(nodes, links):
    leader = nodes.leader()
    follower = nodes.follower()
    leader.call("PUT", "/state/colour", {"value": "old"})
    assert follower.call("GET", "/state/colour").body["value"] == "old"
    links.cut.add(follower.name)
    named = {"Taskquorum-Min-Revision": str(leader.call("PUT", "/state/colour", {"value": "new"}).body["revision"])}
    assert follower.call("GET", "/state/colour", **named).status == 503
    assert leader.call("GET", "/state/colour", **named).body["value"] == "new"


async def test_a_chat_stream_does_not_open_for_a_task_that_only_an_outdated_node_still_has(nodes, links):
    follower = nodes.follower()
    async with AsyncClient(nodes.leader().url) as current, AsyncClient(follower.url, timeout_s=1) as outdated:
        task = await current.submit(Task("without-agent"))
        await current.cancel(task.id)
        assert follower.call("GET", f"/tasks/distributed/{task.id}").status == 200
        links.cut.add(follower.name)
        await current.delete_task(task.id)
        with pytest.raises(ServerUnreachableError):
            await chat_stream(outdated, task.id)


def test_a_revision_from_another_cluster_gives_the_newest_state(shared):
    shared.leader().call("PUT", "/state/named", {"value": 1})
    assert shared.leader().call("GET", "/state/named", **{"Taskquorum-Min-Revision": str(10**17)}).body["value"] == 1


@pytest.mark.parametrize("is_replayed", [False, True])
async def test_a_turn_reads_its_session_and_its_steps_without_the_leader(shared, is_replayed):
    async def turn(ctx, data):
        if is_replayed:
            assert ctx.fence  # A function that has read this is not kept in memory while it waits.
        items = await ctx.session.items()
        state = await ctx.session.state()
        doubled = await ctx.call(sibling(ctx, "double", len(items)))
        ctx.session.append(doubled)
        return items, state

    async with fleet_of(shared, turn, double) as fleet:
        await fleet.run("turn", session=fleet.prefix)
        before = read_rounds(shared)
        for _ in range(10):
            task = await fleet.run("turn", session=fleet.prefix)
        assert task.result == [list(range(0, 20, 2)), None]
        assert read_rounds(shared) - before < 10
