"""Tests on a real node that warnings can be found, counted and turned into failures, and that their records are stored."""

import io
import time
import urllib.request
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from taskquorum import Agent
from taskquorum.testing import replay
from tests.support.replaying import HOUR, assert_failed, assert_warned, result_of

pytestmark = pytest.mark.cluster


async def changing(ctx, changes):
    for name in "ab":
        await ctx.step(name, io.StringIO().write, "x" * changes)


def test_tasks_with_warnings_are_found_and_counted(site):
    warned, clean = site.run(changing, 1), site.run(changing, 0)
    assert (len(warned.warnings), len(clean.warnings)) == (2, 0)
    assert [one.id for one in site.client.search(has_warnings=True, task_type=site.prefix + "changing")] == [warned.id]
    for code, expected in ((warned.warnings[1]["code"], [warned.id]), ("another_code", [])):
        assert [one.id for one in site.client.search(warning=code, task_type=site.prefix + "changing")] == expected
        assert site.client.list(warning=code, task_type=site.prefix + "changing", count=True).count == len(expected)
    with urllib.request.urlopen(f"{site.cluster.url}/metrics") as response:
        lines = response.read().decode().splitlines()
    assert [one.split()[-1] for one in lines if "tasks_with_warnings_total" in one and site.prefix in one] == ["1"]


def test_a_task_type_overrides_the_variable_that_makes_warnings_failures(site, monkeypatch):
    async def lenient(ctx, changes):
        await changing(ctx, changes)

    monkeypatch.setenv("TASKQUORUM_FAIL_ON_WARNINGS", "1")
    assert_failed(failed := site.run(changing, 1), "step_changes_input", "'a'")
    site.client.retry(failed.id)
    assert_failed(site.finish(failed.id), "step_changes_input", "'a'")
    agent = Agent(site.cluster.url)
    agent.task(site.prefix + "lenient", fail_on_warnings=False)(lenient)
    site.cluster.start_agent(agent)
    assert site.run(lenient, 1).succeeded


def test_an_agent_checks_a_finished_run(site):
    async def work(ctx, varies):
        await ctx.sleep(HOUR)
        return await ctx.step("stamp", lambda at: "done", time.time() * varies)

    site.serve(work, check_replay=True)
    assert result_of(site.run(work, 0)) == "done"
    assert_warned(site.run(work, 1), "replay_differs", "argument 1 ('at')", __file__)


@pytest.mark.parametrize("size", [30_000, 2_000_000])
def test_a_long_error_is_whole_in_a_replay_a_fork_and_a_history(site, size):
    def check():
        raise ValueError(". " * (size // 2))

    async def work(ctx, data):
        try:
            await ctx.step("check", check)
        except ValueError as error:
            await ctx.sleep(HOUR)
            return await ctx.step("measure", len, str(error))

    task = site.run(work)
    assert result_of(task) == size
    assert [step["name"] for step in site.client.steps(task.id)] == ["check", "sleep", "measure"]
    replay(site.client.history(task.id), work).check()
    assert result_of(site.finish(site.client.fork(task.id, from_step=site.number_of(task.id, "measure"))["id"])) == size


def test_an_effect_that_forget_steps_has_deleted_is_not_repeated(site):
    charges = []

    async def work(ctx, data):
        await ctx.effect("charge", charges.append, 1)
        for page in range(ctx.checkpoint or 0, 2):
            await ctx.save_checkpoint(page + 1, forget_steps=True)
        await ctx.sleep(HOUR)

    site.serve(work, fail_on_warnings=True)
    assert result_of(site.run(work, answers=lambda question: True)) is None
    assert charges == [1]


def test_a_lost_time_zone_is_attached_to_the_submitted_task(site):
    async def remind(ctx, data):
        return "done"

    site.serve(remind, fail_on_warnings=True)
    zones = [UTC, *(ZoneInfo(f"Europe/{city}") for city in ("Berlin", "Paris", "Rome", "Oslo", "Riga", "Kyiv")), UTC]
    tasks = [site.task(remind, {"at": datetime(2027, 3, 1, 9, tzinfo=zone)}) for zone in zones]
    alone = site.client.submit(tasks[1], wait=True)
    assert alone.result == "done"
    assert_warned(alone, "value_changed", "/task_data/at", "Europe/Berlin")
    finished = [site.finish(one.id) for one in site.client.submit_many(tasks)]
    assert [len(task.warnings) for task in finished] == [0, 1, 1, 1, 1, 1, 1, 0]
    assert_warned(finished[2], "value_changed", "Europe/Paris")
