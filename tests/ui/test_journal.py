"""The kinds, marks, questions and warnings of a task in the dashboard, in a real browser."""

import asyncio
import itertools

import pytest

from taskquorum import Client, Context, Task
from tests.support.browser import Watched
from tests.support.cluster import Node
from tests.support.waiting import until
from tests.ui.pages import MARKUP, fact, fits_a_phone, select, serving
from tests.ui.test_steps_and_questions import rows

pytestmark = [pytest.mark.cluster, pytest.mark.external]


def test_a_task_shows_its_kinds_marks_questions_and_warnings(node: Node, client: Client, page: Watched) -> None:
    attempts = itertools.count()

    async def review(ctx: Context, data: None) -> None:
        await ctx.step(MARKUP, str, next(attempts))
        race = [asyncio.ensure_future(one) for one in (ctx.effect("post", int, 1), ctx.step("slow", asyncio.sleep, 3_600))]
        await asyncio.wait(race, return_when=asyncio.FIRST_COMPLETED)
        race[1].cancel()
        await ctx.ask("Begin?")
        await asyncio.gather(ctx.ask(f"Publish {MARKUP}?"), ctx.wait_for_signal("paid"))

    with serving(node, review):
        task = client.wait(client.submit(Task("review")).id, until="input_required", timeout_s=30)
    client.give_input(task.id, True, by="Dana")
    # A new agent must replay the task, and finds that the first step's argument has changed.
    with serving(node, review, strict_replay=False):
        until(lambda: len(client.get(task.id).questions) == 2, "both questions are open")
        task = client.wait(task.id, until="input_required", timeout_s=30)

    page.open(f"tasks/{task.id}")
    page.see(task.warnings[0]["message"], ".warnings")
    page.see(f"Publish {MARKUP}?", "[data-key='Open questions']")
    assert page.page.get_by_role("button", name="Yes", exact=True).count() == 1
    assert page.page.get_by_role("button", name="Reschedule…").count() == 0
    kinds = page.page.get_by_role("treeitem").evaluate_all("(rows) => rows.map((row) => row.dataset.kind)")
    assert sorted((name.strip(), kind, status) for (name, status), kind in zip(rows(page), kinds, strict=True)) == [
        (MARKUP, "step", "completed"),
        ("Begin?", "question", "answered"),
        (f"Publish {MARKUP}?", "question", "waiting"),
        ("paid", "signal", "awaiting signal"),
        ("post", "effect", "completed"),
        ("review", "task", "input required"),
        ("slow", "step", "cancelled"),
    ]
    number = next(step["number"] for step in client.steps(task.id) if step["name"] == "post")
    assert fact(select(page, "post"), "Number") == f"{number} (effect)"
    assert fact(page.page, "Attempts") == "2 (1 replay)"
    details = select(page, "Begin?")
    assert (details.locator("[data-key=Answer] pre").inner_text(), fact(details, "Answered by")) == ("true", "Dana")
    assert page.page.locator("main img").count() == 0
    assert fits_a_phone(page)

    client.signal("paid", 5, task_id=task.id)
    until(lambda: ("  paid", "completed") in rows(page), "the page shows that the signal has arrived")
