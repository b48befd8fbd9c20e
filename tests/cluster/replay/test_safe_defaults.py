"""Tests that a task without options is not approved by accident, cleans up after a cancel and stores no password."""

import asyncio
import json
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum import ConflictError, InvalidError
from taskquorum.testing import TaskEnvironment
from tests.support.replaying import HOUR, assert_failed, result_of

pytestmark = pytest.mark.cluster


async def reply(ctx, options):
    return "sent" if await ctx.ask("Send this?", **options) else "held back"


@pytest.mark.parametrize("answer", ["No", "false", 1, {"approved": False}, [False], None])
def test_a_question_without_a_schema_takes_only_yes_or_no(site, answer):
    task = site.reach(site.submit(reply, {}), "input_required")
    assert task.questions[0]["schema"] == {"type": "boolean"}
    with pytest.raises(InvalidError, match="schema="):
        site.client.give_input(task.id, answer)
    site.client.give_input(task.id, False)
    assert result_of(site.finish(task.id)) == "held back"


def test_a_unit_test_rejects_the_same_answer():
    with pytest.raises(InvalidError, match="schema="):
        TaskEnvironment(answers={"Send this?": "No"}).run(reply, {})


@pytest.mark.parametrize("allowed_by", ["schema", "otherwise"])
def test_a_question_can_take_any_answer(site, allowed_by):
    async def choose(ctx, data):
        if allowed_by == "schema":
            return await ctx.ask("Which?", schema={})
        return await ctx.ask("Which?", deadline=datetime.now(UTC) + timedelta(hours=1), otherwise="none")

    assert result_of(site.run(choose, answers={"Which?": {"colour": "red"}})) == {"colour": "red"}


def test_a_repeated_answer_does_not_approve_the_next_question(site):
    async def refund(ctx, data):
        return [await ctx.ask("Refund 5 EUR?"), await ctx.ask("Delete the account?")]

    task = site.reach(site.submit(refund), "input_required")
    site.client.give_input(task.id, True)
    [second] = site.reach(task.id, "input_required").questions
    with pytest.raises(ConflictError) as raised:
        site.client.give_input(task.id, True)
    assert raised.value.code == "question_needed"
    site.client.give_input(task.id, False, question=second["id"])
    assert result_of(site.finish(task.id)) == [True, False]


def test_a_task_that_is_cancelled_before_its_retry_cleans_up(site):
    log = []

    async def trip(ctx, data):
        await ctx.effect("book", log.append, "booked")
        try:
            await ctx.step("confirm", lambda: 1 / 0)
        except asyncio.CancelledError:
            await ctx.effect("release", log.append, "released")
            raise

    task = site.reach(site.submit(trip, retry={"max_attempts": 3, "backoff_ms": HOUR * 1_000}), "delayed")
    site.client.cancel(task.id)
    site.reach(task.id, "cancelled")
    assert log == ["booked", "released"]


@pytest.mark.parametrize("number", ["nan", "inf"])
def test_a_result_that_json_cannot_hold_fails_the_task(site, number):
    async def average(ctx, data):
        return {"mean": float(number)}

    assert_failed(site.run(average), "result_not_json", "mean")


@pytest.mark.parametrize("in_step", [True, False])
def test_a_failed_command_stores_no_argument(site, in_step):
    def dump():
        subprocess.run([sys.executable, "-c", "raise SystemExit(3)", "-phunter2"], check=True)

    def backup(ctx, data):
        return ctx.step("dump", dump) if in_step else dump()

    task = site.run(backup, retry={"max_attempts": 1})
    assert "exit status 3" in task.error["message"]
    assert "hunter2" not in json.dumps([task.raw, site.client.steps(task.id)])
