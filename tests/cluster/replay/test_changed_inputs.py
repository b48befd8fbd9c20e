"""Tests that a replay repeats a step's changes to the task's own data, and stores nothing else."""

import asyncio
import json
from collections import deque
from dataclasses import dataclass, field

import pytest
from pydantic import BaseModel

from taskquorum.testing import TaskEnvironment
from tests.support.replaying import HOUR, assert_failed, result_of, warning_codes

pytestmark = pytest.mark.cluster
CACHE = {"pages": {}}


@dataclass
class Report:
    findings: list = field(default_factory=list)


class Order(BaseModel):
    status: str = "new"


def journal_of(site, task):
    return json.dumps(site.client.history(task.id).journal)


@pytest.mark.parametrize(
    ("make", "change", "expected"),
    [
        (list, lambda found: found.append("virus"), "['virus']"),
        (lambda: {"a": 1}, lambda found: found.update(b=found.pop("a")), "{'b': 1}"),
        (lambda: {"a": 1, "b": 2}, lambda found: found.update(a=found.pop("a")), "{'b': 2, 'a': 1}"),
        (set, lambda found: found.add("virus"), "{'virus'}"),
        (Report, lambda report: report.findings.append("virus"), "Report(findings=['virus'])"),
        (Order, lambda order: setattr(order, "status", "paid"), "Order(status='paid')"),
    ],
)
@pytest.mark.parametrize("is_captured", [False, True])
def test_a_change_survives_a_wait(site, make, change, expected, is_captured):
    async def work(ctx, data):
        value = make()
        await (ctx.step("scan", lambda: change(value)) if is_captured else ctx.step("scan", change, value))
        await ctx.sleep(HOUR)
        return repr(value)

    assert result_of(site.run(work)) == expected


def test_a_conversation_that_steps_append_to_survives_every_wait(site):
    def work(ctx, data):
        messages = []
        for turn in range(60):
            ctx.step("reply", lambda history: history.append({"turn": len(history), "text": "x" * 2_000}), messages)
            if turn % 20 == 19:
                ctx.sleep(HOUR)
        return [message["turn"] for message in messages]

    assert result_of(site.run(work)) == list(range(60))


@pytest.mark.parametrize("held_in", ["key", "nonlocal", "parameter", "url"])
def test_a_secret_is_not_stored_and_the_replay_fails(site, held_in):
    def fill(credentials):
        credentials["value"] = "hunter2"

    async def work(ctx, data):
        password = None

        def assign():
            nonlocal password
            password = "hunter2"

        calls = {
            "key": (lambda given: given.update(password="hunter2"), {}),
            "nonlocal": (assign,),
            "parameter": (fill, {}),
            "url": (lambda given: given.append("https://files.example/a?X-Amz-Signature=hunter2"), []),
        }
        await ctx.step("log in", *calls[held_in])
        await ctx.sleep(HOUR)

    task = site.run(work)
    assert_failed(task, "step_changes_input", "log in")
    assert "hunter2" not in journal_of(site, task)


def test_a_change_is_repeated_after_a_long_loop_has_used_up_the_digests():
    async def work(ctx, data):
        report = Report()
        for _ in range(300):
            report.findings.append(Order(status=await ctx.step("model", lambda given: "new", report)))
        await ctx.step("review", lambda given: given.findings.append("approved"), report)
        await ctx.sleep(HOUR)
        return report.findings[-1]

    assert TaskEnvironment().run(work) == "approved"


def test_a_step_for_each_of_many_rows_can_change_its_row():
    async def work(ctx, data):
        rows = [{"id": number, "is_done": False} for number in range(400)]
        for number in range(400):
            await ctx.step("mark", lambda given, at: given[at].update(is_done=True), rows, number)
        await ctx.sleep(HOUR)
        return sum(row["is_done"] for row in rows)

    assert TaskEnvironment().run(work) == 400


def test_a_new_dictionary_is_not_taken_for_a_shared_one_that_has_been_freed():
    recent = deque(({"number": number} for number in range(50)), maxlen=50)

    async def work(ctx, data):
        rows = []
        for number in range(50):
            recent.append({"number": number})
            rows.append({"number": number})
            await ctx.step("fill", lambda row: row.update(value=1), rows[-1])
        await ctx.sleep(HOUR)
        return sum(row["value"] for row in rows)

    assert TaskEnvironment().run(work) == 50


def test_a_cache_that_tasks_share_is_neither_stored_nor_overwritten(site):
    CACHE["pages"] = {}

    async def work(ctx, data):
        await ctx.step("fetch", lambda pages: pages.update(home="first"), CACHE["pages"], match=None)
        await ctx.step("fetch again", lambda: CACHE["pages"].update(about="first"))
        await ctx.ask("Go on?")
        return CACHE["pages"]["home"]

    task = site.run(work, answers=lambda prompt: CACHE["pages"].update(home="newer") or True)
    assert task.result == "newer" and "first" not in journal_of(site, task)


@pytest.mark.parametrize("waits", [False, True])
def test_a_change_by_parallel_steps_fails_only_a_replay(site, waits):
    async def work(ctx, data):
        found = []

        async def search(word):
            await asyncio.sleep(0.01)
            found.append(word)

        await asyncio.gather(*(ctx.step("search", search, word) for word in "ab"))
        if waits:
            await ctx.sleep(HOUR)
        return sorted(found)

    task = site.run(work)
    if waits:
        assert_failed(task, "step_changes_input", "'found'")
    else:
        assert task.result == ["a", "b"] and warning_codes(task) <= {"step_changes_input"}
