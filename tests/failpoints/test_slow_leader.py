"""Tests the case in which a follower applies a log entry before the leader does."""

import asyncio
from types import SimpleNamespace

from taskquorum import Context
from tests.fault_suites.failpoints import FailpointCluster
from tests.support.fleet import fleet_of


async def test_output_of_a_task_that_the_leader_has_not_applied_yet_arrives(fleet: FailpointCluster) -> None:
    """The agent receives its task from a follower, and emits output before the leader has applied the task's submit."""

    async def talk(ctx: Context, word: str) -> None:
        ctx.emit(word)

    await asyncio.to_thread(fleet.start)
    async with fleet_of(SimpleNamespace(servers=fleet.follower().url), talk) as agents:
        # After a few tasks of one type, the submit command also assigns the task.
        for _ in range(5):
            await agents.run("talk", "early")
        fleet.set(fleet.leader(), "runtime::apply_thread::step_before", "3*sleep(300)")
        task = await agents.run("talk", "first words")
        assert [chunk.text async for chunk in agents.client.output(task.id)] == ["first words"]
