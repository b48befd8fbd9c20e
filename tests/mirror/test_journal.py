"""Tests that a task's journal entries, questions and warnings are mirrored from a real node to PostgreSQL."""

import asyncio
import itertools

import pytest

from taskquorum import Context
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of

from .conftest import Database
from .test_steps import equals_api, mirror, node  # noqa: F401

pytestmark = pytest.mark.cluster

ENTRIES = "SELECT kind, status, cancelled, question ->> 'prompt' FROM task_steps ORDER BY kind, status"


@pytest.mark.slow
async def test_entries_and_warnings_follow_an_answer_and_a_fork(database: Database, node: Cluster) -> None:  # noqa: F811
    attempts = itertools.count()

    async def work(ctx: Context, data: None) -> None:
        await ctx.step("stamp", str, next(attempts))
        race = [asyncio.ensure_future(one) for one in (ctx.effect("post", int, 1), ctx.step("slow", asyncio.sleep, 3_600))]
        await asyncio.wait(race, return_when=asyncio.FIRST_COMPLETED)
        race[1].cancel()
        await ctx.ask("Publish?")

    others = [("step", "completed", False, None), ("step", "open", True, None)]
    async with mirror(database, node), fleet_of(node, work, strict_replay=False) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
        await database.shows(ENTRIES, [("effect", "completed", False, None), ("question", "asked", False, "Publish?"), *others])
        await fleet.client.give_input(task.id, True)
        await fleet.reaches(task.id, "completed")
        await equals_api(database, fleet, task.id)

        forked = await fleet.client.fork(task.id, from_step=(await fleet.client.steps(task.id))[-1]["number"])
        waiting = await fleet.reaches(forked["id"], "input_required")
        await equals_api(database, fleet, waiting.id)
        assert waiting.warnings, "expected a warning, because the fork replays the first step with a different argument"
        query = f"SELECT code, message FROM task_warnings WHERE task_id = '{waiting.id}' ORDER BY position"
        await database.shows(query, [(warning["code"], warning["message"]) for warning in waiting.warnings])
