"""An attempt that is delivered to its agent again contains all the work that the cluster has acknowledged."""

import asyncio

import pytest

from taskquorum import LeaseLost
from taskquorum.common.protocol import STEPS_LABEL
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of
from tests.support.stream_agent import StreamAgent
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("route", "work", "expected"),
    [
        ("progress", {"checkpoint": 7}, {"checkpoint": 7}),
        ("steps", {"steps": [{"name": "pay", "status": "completed", "result": 1}]}, {"has_steps": True}),
    ],
)
@pytest.mark.slow
def test_a_restarted_node_delivers_an_attempt_with_its_last_write(route, work, expected):
    """Until a leader is elected, a restarted node does not know that the last entry in its log is committed."""
    with Cluster(3) as cluster:
        agent = StreamAgent([cluster.leader()], "agent", "work", labels={STEPS_LABEL: "true"})
        agent.register()
        agent.ask("POST", "/tasks/distributed", {"task_type": "work"})
        [first] = until(agent.receive, "the task is assigned")
        # The leader would revoke an attempt that has not started, and deliver the next attempt as well.
        assert agent.ask("POST", f"/tasks/{first['task_id']}/start", {"agent_id": "agent", "epoch": first["epoch"]}).status == 200
        saved = agent.ask("POST", f"/tasks/{first['task_id']}/{route}", {"agent_id": "agent", "epoch": first["epoch"], **work})
        cluster.kill_all()
        assert saved.status == 200, saved.raw
        agent.abandon((first["task_id"], first["epoch"]))
        for node in cluster.nodes.values():
            node.start()
        [again] = until(agent.listen, "the attempt is delivered again")
        agent.close()
        assert {name: again.get(name) for name in expected} == expected
        if route == "steps":
            assert again["revision"] >= int(saved.headers["taskquorum-revision"])


async def test_a_function_that_is_revoked_by_mistake_records_nothing_while_it_unwinds(shared):
    """A step in a `finally` block must not be recorded after a mistaken revocation, because a replay would never reach it."""
    outcome = asyncio.get_running_loop().create_future()

    async def guarded(ctx, data):
        try:
            await ctx.step("first", str, 1)
            ctx._state.lose()
        finally:
            try:
                await ctx.sleep(0.01)
            except BaseException as error:
                outcome.set_result(type(error))
                raise
            outcome.set_result(None)

    async with fleet_of(shared, guarded) as fleet:
        task = await fleet.client.submit(fleet.task("guarded"))
        assert await outcome is LeaseLost
        assert [step["name"] for step in await fleet.client.steps(task.id)] == ["first"]
