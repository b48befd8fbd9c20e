"""Tests model calls, signals, replay errors, the search box and the task dialogs of the dashboard, in a real browser."""

import re

import pytest

from taskquorum import Dag, Task, TaskFailed
from taskquorum.common.protocol import STATUSES
from taskquorum.integrations.models import ModelCalls, ModelRequest, ModelResult
from tests.ui.pages import MARKUP, fact, fits_a_phone, select, serving, shows_tasks

pytestmark = [pytest.mark.cluster, pytest.mark.external]

CITY, CITY_TEXT = {"city": "Rome"}, '{"city": "Rome"}'
CHAT_CALL = {
    "role": "assistant",
    "content": None,
    "tool_calls": [{"id": "1", "function": {"name": "weather", "arguments": CITY_TEXT}}],
}
ITEM_CALL = {"type": "function_call", "call_id": "1", "name": "weather", "arguments": CITY_TEXT}
BLOCK_CALL = {"role": "assistant", "content": [{"type": "tool_use", "id": "1", "name": "weather", "input": CITY}]}
PART_CALL = {"part_kind": "tool-call", "tool_name": "weather", "args": CITY_TEXT}
CHAIN_CALLS = [{"type": "tool_call", "id": "1", "name": "weather", "args": CITY}]
GEMINI_CALL = {"role": "model", "parts": [{"functionCall": {"name": "weather", "args": CITY}}]}
ASKED = {"role": "user", "content": MARKUP}
FORMATS = {
    "chat": (
        {
            "messages": [
                {"role": "system", "content": "Brief"},
                ASKED,
                CHAT_CALL,
                {"role": "tool", "tool_call_id": "1", "content": "Sun"},
            ]
        },
        {"choices": [{"message": CHAT_CALL}]},
    ),
    "responses": (
        {"instructions": "Brief", "input": [ASKED, ITEM_CALL, {"type": "function_call_output", "call_id": "1", "output": "Sun"}]},
        {"output": [ITEM_CALL]},
    ),
    "anthropic": (
        {
            "system": "Brief",
            "messages": [
                ASKED,
                BLOCK_CALL,
                {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "1", "content": "Sun"}]},
            ],
        },
        BLOCK_CALL,
    ),
    "pydantic": (
        {
            "instructions": "Brief",
            "messages": [
                {"part_kind": "user-prompt", "content": MARKUP},
                PART_CALL,
                {"part_kind": "tool-return", "content": "Sun"},
            ],
        },
        {"parts": [PART_CALL]},
    ),
    "langchain": (
        {"messages": [["system", "Brief", None], ["human", MARKUP, None], ["ai", "", CHAIN_CALLS], ["tool", "Sun", None]]},
        {"content": BLOCK_CALL["content"], "tool_calls": CHAIN_CALLS, "response_metadata": {}},
    ),
    "gemini": (
        {
            "systemInstruction": {"parts": [{"text": "Brief"}]},
            "contents": [
                {"role": "user", "parts": [{"text": MARKUP}]},
                GEMINI_CALL,
                {"parts": [{"functionResponse": {"response": "Sun"}}]},
            ],
        },
        {"candidates": [{"content": GEMINI_CALL}]},
    ),
}


def press(page, name):
    page.page.get_by_role("button", name=name, exact=True).click()


def search(page, text):
    box = page.page.get_by_role("searchbox")
    box.fill(text)
    box.press("Enter")
    return box


def test_model_calls_are_shown_as_messages_in_a_panel_that_can_be_resized(node, client, page):
    async def talk(ctx, _):
        for name, (request, response) in FORMATS.items():

            async def send(live, response=response):
                return ModelResult(response)

            await ModelCalls().run(ModelRequest("gpt-4o", request), send, name=name)

    with serving(node, talk, record_inputs=True):
        task = client.wait(client.submit(Task("talk")).id, timeout_s=60)
    page.open(f"tasks/{task.id}")
    for name in FORMATS:
        details = select(page, name)
        *shown, result = [" ".join(text.split()) for text in details.locator(".run-messages li").all_inner_texts()]
        assert shown == ["tool call weather city Rome", "system Brief", f"user {MARKUP}", "tool call weather city Rome"], name
        assert re.fullmatch("tool result (weather )?Sun", result)
    details.get_by_role("button", name="JSON").first.click()
    details.get_by_text('"candidates": [').wait_for()
    width = details.bounding_box()["width"]
    divider = page.page.get_by_role("separator").bounding_box()
    page.page.mouse.move(divider["x"] + 7, divider["y"] + 20)
    page.page.mouse.down()
    page.page.mouse.move(divider["x"] - 143, divider["y"] + 20)
    page.page.mouse.up()
    page.page.reload()
    assert details.bounding_box()["width"] == pytest.approx(width + 150, abs=2)
    assert fits_a_phone(page)


@pytest.mark.parametrize("is_strict", [True, False])
@pytest.mark.parametrize("padding", [0, 2_000])
def test_a_changed_step_is_marked_and_shows_what_differs(node, client, page, is_strict, padding):
    tones = iter(["formal", "casual"])

    async def changing(ctx, _):
        tone = next(tones, "casual")
        await ctx.step("first", int)
        await ctx.step("draft", len, "word " * padding + f"Write a {tone} reply")
        if tone == "formal":
            raise ConnectionError

    with serving(node, changing, record_inputs=True, strict_replay=is_strict):
        task = client.wait(client.submit(Task("changing")).id, timeout_s=60)
        page.open(f"tasks/{task.id}")
        details = page.page.get_by_role("region", name="Details") if is_strict else select(page, "draft")
        assert [details.locator(part).inner_text() for part in ("del", "ins", "h2")] == ["formal", "casual", "draft"]
        assert page.page.get_by_role("treeitem").count() == 3
        press(page, "Retry from here…")
        press(page, "Retry")
        page.page.get_by_role("tree").get_by_text("replay differs").wait_for(state="detached")
        assert client.wait(task.id, timeout_s=60).status == "completed"


def test_a_diverged_replay_opens_at_the_step_that_it_missed(node, client, page):
    names = iter(["old", "new"])

    async def diverging(ctx, _):
        await ctx.step(next(names), int)
        raise ConnectionError

    with serving(node, diverging, strict_replay=True):
        task = client.wait(client.submit(Task("diverging")).id, timeout_s=60)
    page.open(f"tasks/{task.id}")
    details = page.page.get_by_role("region", name="Details")
    details.get_by_text("replay_diverged").first.wait_for()
    assert details.locator("h2").inner_text() == "old"


def test_a_task_is_submitted_signalled_and_deleted(node, client, page):
    async def track(ctx, order):
        if ctx.checkpoint is None:
            await ctx.step("load", int)
            await ctx.save_checkpoint({"parcel": "zebra"}, forget_steps=True)
        return [order, await ctx.wait_for_signal("shipped")]

    with serving(node, track):
        page.open()
        press(page, "Submit a task…")
        page.page.get_by_role("combobox", name="Type").fill("track")
        page.page.get_by_label("Data (JSON)").fill("{order")
        press(page, "Submit")
        page.page.get_by_text("The data is not valid JSON").wait_for()
        page.page.get_by_label("Data (JSON)").fill("9007199254740993")
        press(page, "Submit")
        page.page.locator(".headline").get_by_text("awaiting signal").wait_for()
        page.page.get_by_text("it waits for the signal 'shipped'").wait_for()
        page.see("zebra")
        assert fact(page.page, "Steps kept (others were deleted)") == "1"
        (task,) = client.search(task_type="track")
        press(page, "Send signal…")
        page.page.get_by_role("combobox", name="Signal").fill("shiped")
        press(page, "Send signal")
        page.see("1 queued")
        press(page, "Send signal…")
        page.page.get_by_label("Data (JSON)").fill('"today"')
        press(page, "Send signal")
        page.page.locator(".headline").get_by_text("completed").wait_for()
        assert client.get(task.id).result == [9007199254740993, "today"]
    press(page, "Delete…")
    press(page, "Delete the task")
    page.see("The task was deleted.")
    assert not list(client.search(task_type="track"))
    page.page.get_by_role("link", name="Agents").click()
    page.page.get_by_text("The task was deleted.").wait_for(state="detached")
    # A refresh of the task's page may overlap with the deletion.
    page.errors[:] = [error for error in page.errors if "404" not in error]


def press_and_lose_the_response(page, name, method="POST"):
    def lose(route):
        if route.request.method != method:
            return route.fallback()
        assert route.fetch().ok
        return route.abort()

    page.page.route("**/tasks/**", lose)
    press(page, name)
    page.see("the node is not responding", "dialog")
    page.page.unroute_all(behavior="wait")


def send_twice(page, name, data):
    """Loses the first response, confirms the dialog with other data, and then with the original data."""
    field = page.page.get_by_label("Data (JSON)")
    field.fill(data)
    press_and_lose_the_response(page, name)
    field.fill('"changed"')
    press(page, name)
    page.see("Your first request was carried out", "dialog")
    field.fill(data)
    press(page, name)
    field.wait_for(state="detached")


def test_confirming_again_after_a_lost_response_repeats_nothing(node, client, page):
    async def collect(ctx, data):
        return [data, await ctx.wait_for_signal("item"), await ctx.wait_for_signal("item")]

    page.open()
    press(page, "Submit a task…")
    page.page.get_by_role("combobox", name="Type").fill("collect")
    send_twice(page, "Submit", '"order"')
    (task,) = client.search(task_type="collect")
    for data in ('"first"', '"second"'):
        press(page, "Send signal…")
        page.page.get_by_role("combobox", name="Signal").fill("item")
        send_twice(page, "Send signal", data)
    with serving(node, collect):
        assert client.wait(task.id, timeout_s=60).result == ["order", "first", "second"]
    press(page, "Delete…")
    press_and_lose_the_response(page, "Delete the task", "DELETE")
    press(page, "Delete the task")
    page.see("The task was deleted.")
    # The browser itself logs each lost or rejected request.
    page.errors[:] = [error for error in page.errors if not re.search("ERR_FAILED|status of (404|409|422)", error)]


def test_lists_and_graphs_tell_a_signal_from_a_question(node, client, page):
    async def listen(ctx, asks):
        return await (ctx.ask("Go?") if asks else ctx.wait_for_signal("go"))

    graph = client.submit(Dag([Task("listen", False, name="idle"), Task("listen", True, name="asking")]))
    with serving(node, listen):
        for one in graph.tasks.values():
            client.wait(one, until="input_required", timeout_s=60)
    page.open("tasks?task_type=listen")
    statuses = [page.page.locator(f"tr[data-key='{graph.tasks[name]}'] .state").inner_text() for name in ("idle", "asking")]
    assert statuses == ["awaiting signal", "input required"]
    page.open(f"graphs/{graph.id}")
    page.page.get_by_label("idle (listen): awaiting signal").wait_for()
    page.page.get_by_label("asking (listen): input required").wait_for()


def test_a_budget_shows_its_period_and_links_to_the_tasks_of_all_budgets_below_it(client, page):
    client.put_budget("company", {"money": 5_286_008, "tokens": 33_791}, period="month")
    client.put_budget("team", {"tokens": 100}, parent="company")
    client.put_budget("other", {"tokens": 100})
    company, team, *_ = [client.submit(Task("spender", budget=name)).id for name in ("company", "team", "other", None)]
    page.open("budgets")
    assert "Each month (UTC), renews in" in page.page.locator("tr[data-key='company money']").inner_text()
    assert page.page.get_by_title("5.286008 USD").first.inner_text() == "5.29 USD"
    assert page.page.get_by_title("33,791 tokens").first.inner_text() == "33.8K"
    page.page.get_by_role("link", name="company").click()
    shows_tasks(page, company, team)
    assert client.list(budget="team", count=True).count == client.cancel_many(budget="team").done == 1


def test_the_search_box_finds_parts_of_names_and_refuses_what_it_would_have_to_ignore(client, page):
    task = client.submit(Task("quarterly_invoice", name="status:odd name")).id
    page.open()
    for text in (
        "TERLY_inv",
        task[-8:],
        '"status:odd name"',
        "name:“odd name” since:2h",
        "invoice after:2020-01-01 status: ready",
    ):
        search(page, "absent")
        shows_tasks(page)
        search(page, text)
        shows_tasks(page, task)
    url = page.page.url
    for text in ("since:soon", "type:a type:b", "before:2026-02-30", "status:", "has:errors", "since:1h after:2020-01-01"):
        assert search(page, text).evaluate("(box) => box.validationMessage") and page.page.url == url, text


def test_the_filter_menu_names_every_status(page):
    page.open()
    page.page.get_by_text("Filters", exact=True).click()
    hint = page.page.get_by_role("button", name="status:failed").inner_text()
    assert sorted(hint.split(": ")[-1].split(", ")) == sorted(STATUSES)
    assert fits_a_phone(page)


@pytest.mark.parametrize(("width", "height"), [(1280, 800), (390, 664)])
def test_three_tasks_fit_on_the_first_screen_below_the_totals_and_failures(node, client, page, width, height):
    async def failing(ctx, code):
        raise TaskFailed(code, "it went wrong", retryable=False)

    with serving(node, failing):
        client.submit_many([Task("failing", code) for code in "abcde"], wait=True)
    page.page.set_viewport_size({"width": width, "height": height})
    page.open()
    page.page.get_by_label("Today's totals").wait_for()
    third = page.page.locator(".results tbody tr").nth(2).bounding_box()
    assert third["y"] + third["height"] < height


def test_a_bulk_action_does_not_ignore_text_that_was_typed_without_enter(client, page):
    junk, kept = [client.submit(Task("mixed", name=name)).id for name in ("junk", "kept")]
    page.open("tasks?task_type=mixed")
    shows_tasks(page, junk, kept)
    page.page.get_by_role("searchbox").fill("name:junk  type:mixed")
    press(page, "Cancel matching…")
    shows_tasks(page, junk)
    press(page, "Cancel matching…")
    press(page, "Cancel 1 task")
    page.see("Cancelled 1 task.")
    assert client.get(kept).status == "ready"


def test_a_fork_marks_the_step_of_its_own_warning(node, client, page):
    values = {"a": 1, "b": 1}

    async def drifting(ctx, _):
        for name in "abc":
            await ctx.step(name, str, values.get(name))
        if values == {"a": 1, "b": 1}:
            values["a"] = 2
            raise ConnectionError

    with serving(node, drifting):
        original = client.wait(client.submit(Task("drifting")).id, timeout_s=60)
        values.update(a=1, b=2)
        fork = client.wait(client.fork(original.id, from_step=3)["id"], timeout_s=60)
    page.open(f"tasks/{fork.id}")
    assert page.page.get_by_role("treeitem").filter(has_text="replay differs").locator(".run-text").inner_text() == "b"


def test_failures_refusals_and_early_ends_of_a_model_are_shown(node, client, page):
    cases = {
        "hosted": (
            {"output": [{"type": "mcp_call", "name": "refund", "arguments": "{}", "error": "denied"}]},
            "tool error refund denied",
        ),
        "refused": ({"choices": [{"message": {"role": "assistant", "refusal": "No"}}]}, "refusal No"),
        "cut": ({"role": "assistant", "content": "Once", "stop_reason": "max_tokens"}, "stopped early max_tokens"),
        "broken": ({"error": "overloaded"}, "failed error overloaded"),
        "hidden": ({"output": [{"type": "reasoning", "summary": []}]}, "reasoning (not disclosed)"),
    }

    async def unusual(ctx, _):
        for name, (response, _) in cases.items():

            async def send(live, response=response):
                return ModelResult(response)

            await ModelCalls().run(ModelRequest("gpt-4o", name), send, name=name)

    with serving(node, unusual):
        page.open(f"tasks/{client.wait(client.submit(Task('unusual')).id, timeout_s=60).id}")
    for name, (_, shown) in cases.items():
        assert select(page, name).locator(".run-messages li").last.inner_text().split() == shown.split()


def test_an_expected_duration_is_shown_only_for_a_type_that_has_run(node, client, page):
    async def familiar(ctx, _):
        pass

    with serving(node, familiar):
        client.wait(client.submit(Task("familiar")).id, timeout_s=60)
    for name, shown in (("familiar", 1), ("novel", 0)):
        page.open(f"tasks/{client.submit(Task(name)).id}")
        details = select(page, name)
        page.see("Now:")
        assert details.locator("[data-key=Expected]").count() == shown, name


def test_a_budget_for_each_customer_and_the_turns_of_a_session_are_listed(client, page):
    client.put_budget("support", each={"tokens": 500})
    turn = client.submit(Task("spender", budget="support/acme", session="kim")).id
    client.submit(Task("spender", session="other"))
    page.open("budgets")
    assert "for each budget below it" in page.page.locator("tr[data-key='support tokens each']").inner_text()
    assert "500" in page.page.locator("tr[data-key='support/acme tokens']").inner_text()
    page.open("tasks?session=kim")
    shows_tasks(page, turn)
