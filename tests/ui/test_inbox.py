"""Tests the inbox with its forms, the schedules and today's totals, in a real browser."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from tests.support.browser import Watched
from tests.support.cluster import Cluster, Node
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.external]

DAY_S = 86_400
MARKUP = "<img src=x onerror=alert(1)>"
ORDER = {
    "type": "object",
    "required": ["approved", "amount", "address", "lines", "remark"],
    "properties": {
        "approved": {"type": "boolean"},
        "amount": {"type": "integer", "minimum": 1, "title": f"Amount {MARKUP}"},
        "speed": {"enum": ["slow", "fast", 3], "default": "fast"},
        "address": {"properties": {"city/town": {"type": "string", "minLength": 3}}, "required": ["city/town"]},
        "lines": {"type": "array", "items": {"properties": {"count": {"type": "number", "maximum": 9}}}},
        "gift": {"properties": {"tags": {"type": "array"}}, "required": ["tags"]},
        "remark": {"type": ["string", "null"]},
        "extra": {},
    },
}


async def decide(ctx: Context, question: dict[str, Any]) -> Any:
    answer = await ctx.ask(question["prompt"], schema=question["schema"])
    ctx.add_cost(tokens=1200, money=42_000)
    return answer


@pytest.fixture(scope="module")
def node(chromium: Any) -> Iterator[Node]:
    with Cluster(1) as cluster:
        agent = Agent(cluster.servers, slots=4, drain_grace_s=0)
        agent.add("decide", decide)
        with agent_in_thread(agent):
            yield cluster.leader()


@pytest.fixture
def page(chromium: Any, node: Node) -> Iterator[Watched]:
    watched = Watched(chromium, node.url, viewport={"width": 1280, "height": 800})
    yield watched
    # The browser itself logs each rejected request.
    assert (
        [error for error in watched.errors if not any(f"status of {n}" in error for n in (409, 412, 422))],
        watched.outside,
    ) == ([], [])
    watched.close()


def ask(client: Client, prompt: str, schema: Any = None) -> str:
    task = client.submit(Task("decide", {"prompt": prompt, "schema": schema or {"type": "boolean"}}))
    return client.wait(task.id, until="input_required").id


def send(page: Watched) -> None:
    page.page.get_by_role("button", name="Send answer").click()


def error_beside(page: Watched, label: str, text: str) -> None:
    field = page.page.locator("div.form-field", has=page.page.get_by_label(label))
    field.get_by_role("alert").filter(has_text=text).wait_for()


def test_a_question_is_answered_in_two_clicks_from_the_first_page(client: Client, page: Watched) -> None:
    page.open()
    task_id = ask(client, f"Refund {MARKUP}?")
    page.page.locator("#asking b", has_text="1").wait_for()
    page.page.get_by_role("link", name="Inbox").click()
    page.see(f"Refund {MARKUP}?")
    page.page.get_by_label("Your name").fill("Dana")
    page.page.keyboard.press("Enter")  # In the field for the name, this chooses neither answer.
    page.see("The answer is empty")
    page.page.get_by_role("button", name="No", exact=True).click()
    page.see("is waiting for an answer")
    assert client.wait(task_id).result is False
    assert client.steps(task_id)[0]["answered_by"] == {"name": "Dana", "token": None}
    assert page.errors == []


@pytest.mark.timeout(240)
def test_a_tasks_page_shows_its_question_and_takes_the_answer_from_the_keyboard(client: Client, page: Watched) -> None:
    # The totals start again at midnight UTC, so the task must finish on the day on which the page shows them.
    until(lambda: DAY_S - time.time() % DAY_S > 60, "the new day has begun", 90)
    task_id = ask(client, "Refund 340 EUR?")
    page.open(f"tasks/{task_id}")
    page.see("Refund 340 EUR?", "#view")
    page.page.get_by_role("button", name="Yes", exact=True).press("Enter")
    assert client.wait(task_id, timeout_s=30).result is True
    page.open()
    page.page.get_by_label("Today's totals").locator("summary").click()
    page.page.get_by_role("region", name="Today by task type").get_by_role("link", name="decide").wait_for()
    page.see("USD", ".figures")


def test_a_nested_form_shows_each_error_beside_its_field(client: Client, page: Watched) -> None:
    task_id = ask(client, "Check the order", ORDER)
    page.open("inbox")
    form = page.page
    form.get_by_label("Yes", exact=True).check()
    form.get_by_label("Amount").fill("1,5")
    send(page)
    error_beside(page, "Amount", "is not a number")
    form.get_by_label("Amount").fill("9007199254740993")
    send(page)
    error_beside(page, "city/town", "required")
    form.get_by_label("city/town").fill("U")
    send(page)
    error_beside(page, "city/town", "3")
    form.get_by_label("city/town").fill("חיפה")
    lines = form.get_by_role("group", name="lines")
    for count in ("1", "10"):
        lines.get_by_role("button", name="Add an item").click()
        form.keyboard.type(count)
    lines.get_by_role("button", name="Remove").first.click()
    send(page)
    error_beside(page, "count", "9")
    form.get_by_label("count").fill(".5")
    form.get_by_label("extra").fill('{"a": ')
    send(page)
    error_beside(page, "extra", "not valid JSON")
    form.get_by_label("extra").fill('{"a": [1]}')
    form.get_by_role("button", name="Edit as JSON").click()
    send(page)
    assert client.wait(task_id, timeout_s=30).result == {
        "approved": True, "amount": 9007199254740993, "speed": "fast", "address": {"city/town": "חיפה"},
        "lines": [{"count": 0.5}], "remark": None, "extra": {"a": [1]},
    }  # fmt: skip


def test_a_double_click_does_not_answer_the_next_question(client: Client, page: Watched) -> None:
    first, second = ask(client, "Refund it?"), ask(client, "Delete it?")
    page.open("inbox")
    page.page.get_by_role("button", name="Yes", exact=True).first.click()
    page.page.get_by_text("Refund it?").wait_for(state="detached")
    page.page.get_by_role("button", name="Yes", exact=True).dispatch_event("click", {"detail": 2})
    page.page.get_by_role("button", name="No", exact=True).click()
    assert [client.wait(task_id).result for task_id in (first, second)] == [True, False]


def test_the_slower_person_is_told_who_answered(client: Client, page: Watched) -> None:
    task_id = ask(client, "Ship it?")
    page.open("inbox")
    no = page.page.get_by_role("button", name="No", exact=True)
    no.hover()
    client.give_input(task_id, True, by=MARKUP)
    page.see(f"{MARKUP} has answered this question.")
    no.click()
    page.see(f"{MARKUP} answered first, so your answer was not used.")
    page.see("is waiting for an answer")
    assert client.wait(task_id).result is True


def test_a_budget_request_is_granted_from_the_inbox(client: Client, page: Watched) -> None:
    page.open("inbox")
    client.put_budget("support", {"tokens": 10}, when_exhausted="ask")
    client.submit(Task("none", budget="support", cost_estimate={"tokens": 25}))
    page.page.get_by_role("button", name="Grant…").click()
    page.page.get_by_role("dialog").get_by_role("button", name="Grant").click()
    page.page.get_by_role("heading", name="Budget requests").wait_for(state="detached")
    assert client.budget("support")["units"]["tokens"]["limit"] == 25


def test_a_schedule_is_created_inspected_changed_and_deleted(client: Client, page: Watched) -> None:
    name, dialog = f"a/b {MARKUP}", page.page.get_by_role("dialog")
    page.open("schedules")
    page.page.get_by_role("button", name="New schedule").click()
    dialog.get_by_label("Name").fill(name)
    dialog.get_by_label("Cron").fill("nonsense")
    dialog.get_by_label("Task as JSON").fill('{"task_type": "tick", "task_data": 9007199254740993}')
    dialog.get_by_role("button", name="Save").click()
    dialog.get_by_text("is not a cron expression").wait_for()
    dialog.get_by_label("Cron").fill("* * * * * *")
    dialog.get_by_role("button", name="Save").click()
    page.page.get_by_role("link", name=name).click()
    page.page.get_by_role("region", name="Latest runs").get_by_role("link").first.wait_for()

    page.page.get_by_role("button", name="Edit").click()
    dialog.get_by_label("Cron").fill("")
    dialog.get_by_label("Interval").fill("5400")
    dialog.get_by_role("button", name="Save").click()
    page.see("every 90 min")
    stored = client.document("schedules", name)
    assert stored["task"]["task_data"] == 9007199254740993
    assert not stored.keys() & {"overlap", "catch_up_ms"}

    page.page.get_by_role("button", name="Delete").click()
    dialog.get_by_role("button", name="Delete").click()
    page.see("has no schedules")
    until(lambda: not client.documents("schedules").items, "the schedule is deleted")
