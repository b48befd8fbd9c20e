"""Tests in a real browser that the dashboard's actions do what their dialogs say, and that a person's input is safe."""

import pytest

from taskquorum import Dag, Task, TaskFailed
from tests.support.browser import Watched
from tests.support.waiting import until
from tests.ui.pages import select, serving

pytestmark = [pytest.mark.cluster, pytest.mark.external]


@pytest.fixture
def page(chromium, node):
    watched = Watched(chromium, node.url, viewport={"width": 1280, "height": 800})
    yield watched
    # The browser itself logs each rejected or lost request.
    assert [error for error in watched.errors if not error.startswith("Failed to load resource")] == []
    watched.close()


def press(page, name, within="main"):
    page.page.locator(within).get_by_role("button", name=name, exact=True).first.click()


def lose_next_response(page, pattern):
    def lose(route):
        route.fetch()
        route.abort()

    page.page.route(pattern, lose, times=1)


def statuses(client, tasks):
    return [client.get(task.id).status for task in tasks]


def test_a_bulk_action_changes_only_the_tasks_that_it_counted(client, page):
    late = client.submit(Task("bulk", not_before="2999-01-01T00:00:00Z"))
    counted = client.submit(Task("bulk"))
    page.open("tasks?task_type=bulk&status=ready")
    press(page, "Cancel matching…")
    page.see("Cancel 1 task?", "dialog")
    client.reschedule(late.id, not_before="2000-01-01T00:00:00Z")
    client.wait(late.id, until="ready")
    press(page, "Cancel 1 task", "dialog")
    page.see("Cancelled 1 task.")
    assert statuses(client, [counted, late]) == ["cancelled", "ready"]


def test_a_conflict_names_the_holder_and_its_decision_every_task_that_it_cancels(client, page):
    def writer(task_type, **options):
        return client.submit(Task(task_type, writes=["repo/y"], protect_claims=True, **options))

    tasks = [writer("alpha"), writer("beta"), writer("gamma")]
    page.open("conflicts?open=true")
    card = page.page.locator(".cards > li", has_text=f"gamma {tasks[2].id[-8:]} waits")
    card.get_by_text(f"alpha {tasks[0].id[-8:]} holds it").wait_for()
    card.get_by_role("button", name="Decide…").click()
    page.see("No task is cancelled or interrupted.", "dialog")
    page.page.get_by_label("Decision").select_option(index=4)
    page.see(f"alpha {tasks[0].id[-8:]} (ready) is cancelled", "dialog")
    page.see(f"beta {tasks[1].id[-8:]} (ready) is cancelled", "dialog")

    tasks.append(writer("delta", priority=9, conflict_policy="wait"))
    press(page, "Decide", "dialog")
    page.see("Nothing was changed", "dialog")
    page.see(f"delta {tasks[3].id[-8:]} (ready) is cancelled", "dialog")
    assert statuses(client, tasks) == ["ready"] * 4
    lose_next_response(page, "**/resolve?*")
    press(page, "Decide", "dialog")
    page.see("the node is not responding", "dialog")
    press(page, "Decide", "dialog")
    page.see("Decided for gamma")
    assert statuses(client, tasks) == ["cancelled", "cancelled", "ready", "cancelled"]


def test_run_now_names_the_run_that_it_cancels_and_both_stay_listed(client, page):
    client.put_schedule("nightly", Task("report"), every=86_400, overlap="cancel")
    first = client.run_schedule("nightly")
    page.open("schedules/nightly")
    press(page, "Run now…")
    page.see(f"report {first.id[-8:]} (ready) is cancelled", "dialog")
    lose_next_response(page, "**/schedules/nightly/run?*")
    press(page, "Run", "dialog")
    page.see("the node is not responding", "dialog")
    press(page, "Run", "dialog")
    page.see("has submitted an extra run")
    client.put_schedule("nightly", Task("report"), every=3_600)
    assert [run["status"] for run in client.schedule_runs("nightly")] == ["ready", "cancelled"]
    page.page.get_by_role("region", name="Latest runs").get_by_text("cancelled").wait_for()


def test_a_new_pause_does_not_replace_one_with_its_name(node, page):
    node.call("PUT", "/pauses/maintenance", {"task_type": "echo"})
    page.open("pauses")
    press(page, "Pause tasks…")
    page.page.get_by_label("Name of the pause").fill("maintenance")
    page.page.get_by_role("textbox", name="Value").fill("sum")
    press(page, "Pause", "dialog")
    page.see("exists already", "dialog")
    assert node.call("GET", "/pauses/maintenance").body["task_type"] == "echo"


def test_a_retry_starts_at_the_call_of_a_graph_and_shows_what_it_repeats(node, client, page):
    failures = [TaskFailed("broken", retryable=False)]

    def draft():
        if failures:
            raise failures.pop()

    def part(ctx, fails):
        ctx.step("draft" if fails else "stock", draft if fails else lambda: ctx.add_cost(money=100_000))
        ctx.effect("card", lambda: None)

    def job(ctx, topic):
        ctx.step("outline", lambda topic: ctx.add_cost(money=210_000), topic)
        ctx.call(Dag([Task("part", False, name="first"), Task("part", True, name="second", dependencies=["first"])]))

    with serving(node, part, job, id="worker-a"):
        task = client.submit(Task("job", "cats"), wait=True)
        (failed,) = client.search(task_type="part", status="failed")
        page.open("tasks?task_type=part&status=failed")
        page.page.locator(".results a", has_text="worker-a").wait_for(state="attached")
        press(page, "Retry matching…")
        page.see("There is nothing to retry. 1 task cannot be changed")
        page.open(f"tasks/{failed.id}")
        page.see("Retry from its caller")
        assert page.page.get_by_role("button", name="Retry").count() == 0

        page.open(f"tasks/{task.id}")
        select(page, "draft").get_by_role("button", name="Retry from this child…").click()
        for text in ("Not paid again: 0.21 USD", "Cost last time: 0.10 USD", "1 effect may run again: card in first."):
            page.see(text, "dialog")
        page.page.get_by_label("Change the task's data").check()
        page.see("May be paid again: 0.21 USD", "dialog")
        assert "Not paid again" not in page.page.get_by_role("dialog").inner_text()

        lose_next_response(page, "**/retry")
        press(page, "Retry", "dialog")
        page.see("the node is not responding", "dialog")
        press(page, "Retry", "dialog")
        page.see("The task was retried.")
        assert sum(event["type"] == "retried" for event in client.events(task.id)) == 1
        press(page, "Cancel…")
        page.see("and its unfinished children", "dialog")
        press(page, "Cancel the task", "dialog")
        page.see("cancelled", "#said")


def review(ctx, options):
    return ctx.ask("Why?", schema={"type": "string"}, **options)


def test_a_typed_answer_survives_navigation_and_a_lost_response(node, client, page):
    with serving(node, review):
        task = client.wait(client.submit(Task("review", {})).id, until="input_required")
        page.open("inbox")
        page.page.get_by_label("Answer", exact=True).fill("Because it fits.")
        page.page.get_by_label("Your name").fill("Ann")
        page.page.locator(".inbox a.id").first.click()
        page.page.get_by_role("tree").wait_for()
        page.page.go_back()
        page.page.locator(".inbox form").wait_for()
        assert page.page.get_by_label("Answer", exact=True).input_value() == "Because it fits."

        lose_next_response(page, "**/input?*")
        press(page, "Send answer")
        page.see("The answer may have arrived")
        press(page, "Send answer")
        page.see("The answer that you sent before had arrived, and was used")
        assert client.wait(task.id).result == "Because it fits."


def test_a_timeout_is_not_shown_as_an_answer(node, client, page):
    with serving(node, review):
        task = client.submit(Task("review", {"deadline": 0.2, "otherwise": "no"}), wait=True)
    page.open(f"tasks/{task.id}")
    page.page.get_by_role("treeitem").last.click()
    details = page.page.get_by_role("region", name="Details")
    until(lambda: "timed out" in details.inner_text(), "the step is shown as timed out")
    assert "Default, because nobody answered in time" in details.inner_text()
    assert "Answer" not in details.inner_text()
