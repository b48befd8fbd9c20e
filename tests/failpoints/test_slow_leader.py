"""A follower can apply an entry before the leader does. What the leader answers from its own state must allow for that."""

import asyncio
from types import SimpleNamespace

from taskquorum import Context
from testkit.fleet import fleet_of
from trust.failpoints import FailpointCluster


async def test_output_of_a_task_that_the_leader_has_not_applied_yet_arrives(fleet: FailpointCluster) -> None:
    """The agent hears of its task from a follower, and emits before the leader knows that there is such a task."""

    async def talk(ctx: Context, word: str) -> None:
        ctx.emit(word)

    await asyncio.to_thread(fleet.start)
    async with fleet_of(SimpleNamespace(servers=fleet.follower().url), talk) as agents:
        # After some tasks of a type, the command that submits one also assigns it.
        for _ in range(5):
            await agents.run("talk", "early")
        fleet.set(fleet.leader(), "runtime::apply_thread::step_before", "3*sleep(300)")
        task = await agents.run("talk", "first words")
        assert [chunk.text async for chunk in agents.client.output(task.id)] == ["first words"]
