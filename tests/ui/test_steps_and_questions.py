"""Tests the run view and a budget's questions on the dashboard, in a real browser."""

import asyncio
import re
import threading
import time
from contextlib import suppress
from typing import Any

import pytest

from taskquorum import Client, Context, Retry, Task, TaskFailed
from taskquorum.integrations.models import Usage
from tests.support.blobs import skip_hours
from tests.support.browser import Watched
from tests.support.cluster import Node
from tests.support.waiting import until
from tests.ui.pages import MARKUP, fact, fits_a_phone, select, serving
from tools.docs.example_run import MODEL, ask_model

pytestmark = [pytest.mark.cluster, pytest.mark.external]

ROWS = """(rows) => rows.map((row) => [
    "  ".repeat(row.ariaLevel - 1) + row.querySelector(".run-text").textContent,
    row.dataset.status,
    ...[...row.querySelectorAll(".run-cost")].map((cell) => cell.textContent),
])"""


def rows(page: Watched) -> list[tuple[str, ...]]:
    """Returns the indented name, the status and the costs of each row of the run's tree."""
    return [tuple(row) for row in page.page.get_by_role("treeitem").evaluate_all(ROWS)]


def shows(page: Watched, *expected: tuple[str, ...]) -> None:
    """Waits until the tree has these rows below its root."""
    with suppress(TimeoutError):
        until(lambda: rows(page)[1:] == list(expected), "the tree has the expected rows", 30)
    assert rows(page)[1:] == list(expected)


# ---- the tree ------------------------------------------------------------------------------------


def test_steps_and_children_form_a_tree_whose_costs_add_up(node: Node, client: Client, page: Watched) -> None:
    """Nested steps, a child, a grandchild and a step with HTML in its name and error each get a row that fits the page.

    After "Retry", the successful step replaces the failed step.
    """
    failures = [TaskFailed("refused", MARKUP, retryable=False)]

    def send() -> str:
        if failures:
            raise failures.pop()
        return "sent"

    def look(ctx: Context, data: None) -> None:
        ctx.step("read", lambda: ctx.add_cost(tokens=30))

    def plan(ctx: Context, data: None) -> None:
        ctx.add_cost(tokens=4)
        ctx.call(Task("look"))

    def article(ctx: Context, data: None) -> None:
        ctx.step("turn", lambda: ctx.step("ask", lambda: ctx.add_cost(tokens=1_200, money=42_000)))
        # Rows that start in the same millisecond are sorted by their count, which would put "plan" before "turn #2".
        ctx.step("turn", time.sleep, 0.002)
        ctx.call(Task("plan"))
        ctx.step(MARKUP, send, key="k")

    earlier = [
        ("  turn", "completed", "0.042", "1,200"),
        ("    ask", "completed", "0.042", "1,200"),
        ("  turn #2", "completed", "", ""),
        ("  plan", "completed", "", "34"),
        ("    look", "completed", "", "30"),
        ("      read", "completed", "", "30"),
    ]
    with serving(node, article, plan, look):
        task = client.submit(Task("article"), wait=True)
        page.open(f"tasks/{task.id}")
        shows(page, *earlier, (f"  {MARKUP} [k]", "failed", "", ""))
        assert fact(page.page, "Total cost") == "0.042 USD, 1,234 tokens"
        page.see(f"refused {MARKUP}", ".run-details")
        assert page.page.locator("main img").count() == 0
        assert fits_a_phone(page)
        page.page.get_by_role("button", name="Retry…").click()
        page.page.get_by_role("dialog").get_by_role("button", name="Retry").click()
        shows(page, *earlier, (f"  {MARKUP} [k]", "completed", "", ""))
    select(page, "look").get_by_role("link", name="Open task").click()
    shows(page, ("  read", "completed", "30"))


def test_steps_and_output_of_a_running_attempt_are_followed(node: Node, client: Client, page: Watched) -> None:
    """The page shows each stage of a running attempt, although steps cause no watch events.

    An effect starts, completes and is deleted by a checkpoint. Then a step streams text before it has a record.
    """
    go_on = threading.Semaphore(0)

    def proceed() -> bool:
        return go_on.acquire(timeout=60)

    def write(ctx: Context) -> None:
        for text in ("Once upon ", MARKUP):
            ctx.emit(text)
            proceed()

    def watch(ctx: Context, data: None) -> None:
        proceed()
        ctx.effect("post", proceed)
        proceed()
        ctx.save_checkpoint(1, forget_steps=True)
        proceed()
        ctx.step("write", write, ctx)
        proceed()

    with serving(node, watch):
        page.open(f"tasks/{client.submit(Task('watch')).id}")
        page.see("running", within=".headline")
        for stage in ([("  post", "running")], [("  post", "completed")], [], [("  write@2", "running")]):
            go_on.release()
            shows(page, *stage)
        page.see("Once upon", ".run-output")
        select(page, "write@2")
        go_on.release()
        page.see(f"Once upon {MARKUP}", ".run-output")
        go_on.release()
        shows(page, ("  write", "completed"))
        assert page.page.get_by_role("treeitem", selected=True).locator(".run-text").inner_text() == "write"
        go_on.release()
        page.see("completed", within=".headline")


@pytest.mark.timeout(300)
def test_ten_thousand_steps_are_loaded_once_and_reached_with_the_keyboard(node: Node, client: Client, page: Watched) -> None:
    """10,000 steps of 1 kB need several API responses. Only the rows on screen are drawn, and the URL keeps the selection."""

    async def many(ctx: Context, data: None) -> None:
        for _ in range(20):
            await asyncio.gather(*(ctx.step("round", answer) for _ in range(500)))

    async def answer() -> str:
        return "x" * 1_000

    with serving(node, many):
        task = client.submit(Task("many"), wait=True, timeout_s=120)
    asked: list[str] = []
    page.page.on("request", lambda request: asked.extend(re.findall(r"/steps\?after=(\d+)", request.url)))
    page.open(f"tasks/{task.id}")
    until(lambda: fact(page.page, "Steps") == "10,000", "all steps are read", 60)
    selected = page.page.get_by_role("treeitem", selected=True)
    for key, name in (("End", "#10000"), ("ArrowUp", "#9999"), ("PageUp", "#9984")):
        page.page.get_by_role("tree").press(key)
        selected.get_by_text(name).wait_for()
    assert len(rows(page)) < 100
    assert asked.count("0") == 1 and len(asked) > 1
    page.page.reload()
    selected.get_by_text("#9984").wait_for(timeout=60_000)  # The page reads all steps again before it can show this row.


def test_a_sleep_that_is_over_is_not_shown_as_sleeping(node: Node, client: Client, page: Watched) -> None:
    """No agent runs after the wait has begun, so the stored status of the first sleep stays `sleeping`."""

    async def nap(ctx: Context, data: None) -> None:
        await asyncio.gather(ctx.sleep(3_600), ctx.sleep(864_000))

    with serving(node, nap):
        task = client.submit(Task("nap"))
        until(lambda: len(client.steps(task.id)) == 2 and client.get(task.id).status != "running", "the task sleeps", 30)
    page.open(f"tasks/{task.id}")
    shows(page, ("  sleep", "sleeping"), ("  sleep #2", "sleeping"))
    skip_hours(node, 2)
    shows(page, ("  sleep", "completed"), ("  sleep #2", "sleeping"))
    assert node.call("POST", f"/tasks/{task.id}/cancel", {"mode": "kill"}).status == 200
    shows(page, ("  sleep", "completed"), ("  sleep #2", "unfinished"))


# ---- details -------------------------------------------------------------------------------------


def test_the_whole_response_of_step_7_takes_two_clicks(node: Node, client: Client, page: Watched) -> None:
    response = "First line.\n" + "and so on " * 2_000 + "THE CONCLUSION"
    failures = [ConnectionError()]

    def model(ctx: Context, prompt: str) -> dict[str, Any]:
        if prompt.startswith("7") and failures:
            raise failures.pop()
        ctx.add_cost(money=1_500)
        return {"id": 2**63 - 1, "text": f"{prompt[0]}: {response}"}

    def chat(ctx: Context, data: None) -> None:
        for turn in range(1, 9):
            ctx.step(f"turn {turn}", model, ctx, f"{turn} {'long prompt ' * 200}END", retry=Retry(attempts=2, backoff_s=0.01))

    with serving(node, chat, record_inputs=True):
        task = client.submit(Task("chat"), wait=True)
    page.open()
    page.page.get_by_role("link", name=task.id[-8:]).click()
    details = select(page, "turn 7")
    assert len(rows(page)) == 9
    assert details.locator("[data-key=Result] dd").all_inner_texts() == [str(2**63 - 1), f"7: {response}"]
    assert f"7 {'long prompt ' * 200}END" in details.locator("[data-key=Input]").inner_text()
    assert (fact(details, "Cost"), fact(details, "Retries")) == ("0.0015 USD", "1")


def test_a_model_call_shows_its_model_and_tokens(node: Node, client: Client, page: Watched) -> None:
    async def reply(ctx: Context, data: None) -> None:
        await ask_model("greet", "Hello", Usage(1_000, 50), 0)

    with serving(node, reply):
        page.open(f"tasks/{client.submit(Task('reply'), wait=True).id}?step=greet")
    details = page.page.get_by_role("region", name="Details")
    assert (fact(details, "Model"), fact(details, "Tokens")) == (MODEL, "1,000 in, 50 out")
    assert fact(details, "Cost") == "0.0025 USD, 1,050 tokens"


def test_the_traceback_of_a_grandchild_takes_one_click(node: Node, client: Client, page: Watched) -> None:
    """A graph fails because a step of an awaited child raised. The run has too many children to expand them all."""

    def look_up(row: dict[str, str]) -> str:
        return row["dispute_id"]

    def dispute(ctx: Context, number: int) -> None:
        ctx.step("tool", look_up, {} if number == 7 else {"dispute_id": "d"})

    def support(ctx: Context, data: None) -> None:
        ctx.gather([Task("dispute", number, retry={"max_attempts": 1}) for number in range(8)])

    graph = {"task_type": "day", "tasks": [{"name": "desk", "task_type": "support", "retry": {"max_attempts": 1}}]}
    with serving(node, support, dispute):
        task = client.wait(node.call("POST", "/tasks/distributed", graph).body["id"], timeout_s=60)
    page.open()
    page.page.get_by_role("link", name=task.id[-8:]).click()
    lines = page.page.locator(".run-traceback").inner_text().splitlines()
    assert [line.rpartition(" in ")[2] for line in lines if 'File "' in line] == ["dispute", "look_up"]
    assert lines[-1] == "KeyError: 'dispute_id'"
    assert rows(page)[-2:] == [("    dispute #8", "failed"), ("      tool", "failed")]
    assert page.page.get_by_role("treeitem", selected=True).locator(".run-text").inner_text() == "tool"


def test_blobs_are_shown_and_downloaded_with_and_without_a_token(node: Node, client: Client, page: Watched) -> None:
    def report(ctx: Context, data: None) -> None:
        ctx.step("file", lambda: {"letter": ctx.upload_blob(b"dear agent")})
        ctx.step("large", lambda: "word " * 220_000 + "THE END")

    def download() -> bytes:
        with page.page.expect_download() as started:
            select(page, "file").get_by_role("link", name="Download").click()
        return bytes(started.value.path().read_bytes())

    with serving(node, report):
        task = client.submit(Task("report"), wait=True, timeout_s=60)
    page.open(f"tasks/{task.id}")
    select(page, "large").get_by_text("THE END").wait_for()
    assert download() == b"dear agent"
    page.page.evaluate("sessionStorage.setItem('taskquorum.token', 'secret')")
    with page.page.expect_request("**/blobs/*") as request:
        assert download() == b"dear agent"
    assert request.value.headers["authorization"] == "Bearer secret"


LONG_TEXTS = {"words": "word " * 60_000, "lines": "a\n" * 100_000, "emoji": "x" + "😀" * 50_000}


@pytest.mark.parametrize("kind", LONG_TEXTS)
def test_a_long_text_is_drawn_whole_in_short_blocks(node: Node, client: Client, page: Watched, kind: str) -> None:
    """A very long paragraph freezes the browser, so the dashboard splits long texts into blocks of at most 8,000 characters.

    The fork dialog must open too. If its text area had `dir="auto"`, the case "lines" would freeze the page and time out.
    """
    text = LONG_TEXTS[kind]

    def write(ctx: Context, data: None) -> None:
        ctx.step("plain", lambda: text)
        ctx.step("field", lambda: {"answer": text})

    with serving(node, write):
        task = client.submit(Task("write"), wait=True, timeout_s=60)
    page.open(f"tasks/{task.id}")
    for step in ("field", "plain"):
        blocks = select(page, step).locator("[data-key=Result] .text-block")
        blocks.last.wait_for()
        assert "".join(blocks.all_text_contents()) == text
        assert blocks.evaluate_all("(all) => all.every(({textContent: text}) => text.length <= 8000 && text.isWellFormed())")
    page.page.get_by_role("button", name="Fork from here…").click()
    editor = page.page.get_by_role("dialog").locator("textarea[name=result]")
    assert editor.input_value() == text
    assert editor.evaluate("(area) => getComputedStyle(area).unicodeBidi") == "plaintext"


def test_a_job_shows_its_hits_and_what_they_saved(node: Node, client: Client, page: Watched) -> None:
    def item(ctx: Context, number: int) -> None:
        ctx.add_cost(tokens=100)

    def job(ctx: Context, count: int) -> None:
        ctx.gather(Task("item", number, name=f"item {number}", reuse="v1") for number in range(count))

    with serving(node, item, job):
        second = [client.submit(Task("job", count), wait=True) for count in (1, 2)][1]
    page.open()
    page.page.get_by_role("link", name=second.id[-8:]).click()
    shows(page, ("  item 0", "reused", ""), ("  item 1", "completed", "100"))
    until(lambda: fact(page.page, "Saved") == "100 tokens", "the page shows what was saved")


# ---- retry and fork ------------------------------------------------------------------------------


def test_a_fork_takes_four_clicks_and_pays_only_for_later_steps(node: Node, client: Client, page: Watched) -> None:
    called: list[str] = []

    def model(ctx: Context, name: str) -> str:
        called.append(name)
        ctx.add_cost(tokens=100)
        return name

    def essay(ctx: Context, data: None) -> None:
        for name in ("outline", "draft", "polish"):
            ctx.step(name, model, ctx, name)

    with serving(node, essay):
        task = client.submit(Task("essay"), wait=True)
        page.open()
        page.page.get_by_role("link", name=task.id[-8:]).click()
        select(page, "draft").get_by_role("button", name="Fork from here…").click()
        dialog = page.page.get_by_role("dialog")
        page.see("Not paid again: 100 tokens", "dialog")
        assert dialog.get_by_role("region", name="Kept").locator("li").all_inner_texts() == ["outline"]
        assert dialog.get_by_role("region", name="Run again").locator("li").all_inner_texts() == ["draft", "polish"]
        dialog.get_by_role("button", name="Fork").click()
        page.see("Forked from")
        shows(page, ("  outline", "completed", ""), ("  draft", "completed", "100"), ("  polish", "completed", "100"))
    assert called == ["outline", "draft", "polish", "draft", "polish"]
    # The page requests the steps and the cost separately, so the total can be one refresh behind the rows.
    until(lambda: fact(page.page, "Total cost") == "200 tokens", "the total cost is 200 tokens")


def test_a_retry_replaces_a_result_and_the_data_and_names_the_effect(node: Node, client: Client, page: Watched) -> None:
    def charge(amount: int) -> int:
        if amount < 0:
            raise TaskFailed("negative", retryable=False)
        return amount

    def order(ctx: Context, data: dict[str, Any]) -> list[Any]:
        amount = ctx.step("price", int, -5)
        return [ctx.effect("charge", charge, amount, verify=lambda amount: False), data]

    with serving(node, order):
        task = client.submit(Task("order", {"id": 2**63 - 1, "note": "old"}), wait=True)
        page.open(f"tasks/{task.id}")
        select(page, "price").get_by_role("button", name="Retry from here…").click()
        dialog = page.page.get_by_role("dialog")
        page.see("1 effect may run again: charge.", "dialog")
        dialog.get_by_label("Replace this step's result").check()
        page.see("result replaced", "dialog")
        dialog.get_by_label("Change the task's data").check()
        data = dialog.get_by_label("Data (JSON)")
        data.fill(data.input_value().replace("old", "new"))
        dialog.get_by_label("Result (JSON)").fill("five")
        dialog.get_by_role("button", name="Retry").click()
        page.see("The result is not valid JSON", "dialog")
        dialog.get_by_label("Result (JSON)").fill("5")
        dialog.get_by_role("button", name="Retry").click()
        page.see("completed", ".headline")
    assert client.get(task.id).result == [5, {"id": 2**63 - 1, "note": "new"}]


# ---- questions -----------------------------------------------------------------------------------


def answer(page: Watched, budget: str, button: str) -> Any:
    """Clicks a button on a budget's question and returns the dialog that opens."""
    page.page.locator(".cards > li", has_text=budget).get_by_role("button", name=f"{button}…").click()
    return page.page.get_by_role("dialog")


def test_a_question_is_granted_in_parts(client: Client, page: Watched) -> None:
    """A task needs 0.0015 more money. After a grant of 0.001 the budget asks again, and the proposed rest is enough."""
    name = f"a/b {MARKUP}"
    client.put_budget(name, {"money": 1_000}, when_exhausted="ask")
    page.open("budgets")
    client.submit(Task("none", budget=name, cost_estimate={"money": 2_500}))
    page.see("needs 0.0015 USD more")
    dialog = answer(page, name, "Grant")
    dialog.get_by_label("Add money").fill("0.001")
    page.page.keyboard.press("Enter")
    page.see("is 0.002 USD. A new request is open.")
    page.see("needs 0.0005 USD more")
    answer(page, name, "Grant").get_by_role("button", name="Grant").click()
    page.page.get_by_role("heading", name="Budget requests").wait_for(state="detached")
    assert client.budget(name)["units"]["money"] == {"limit": 2_500, "reserved": 2_500, "spent": 0, "left": 0}


def test_a_question_of_the_chosen_tenant_is_refused(node: Node, client: Client, page: Watched) -> None:
    """The budget that asks is on the second page of the tenant's budgets. Refusing the raise fails the task."""
    assert node.call("PUT", "/tenants/red", {}).status == 201
    for name in (*range(200), "support"):
        assert node.call("PUT", f"/budgets/{name}?tenant=red", {"limits": {"tokens": 10}, "when_exhausted": "ask"}).status == 201
    task = client.submit(Task("none", tenant="red", budget="support", cost_estimate={"tokens": 25}))
    page.open("budgets")
    page.page.get_by_label("Tenant").select_option("red")
    page.page.get_by_role("link", name="Next").click()
    answer(page, "support", "Refuse").get_by_role("button", name="Refuse").click()
    page.see("The request of support was refused.")
    assert client.get(task.id).raw["error"]["code"] == "budget_exhausted"


def test_an_answer_does_not_reach_a_later_question(client: Client, page: Watched) -> None:
    """Another operator grants too little while the dialog is open. The dialog's answer is then rejected as out of date."""
    client.put_budget("shared", {"tokens": 10}, when_exhausted="ask")
    task = client.submit(Task("none", budget="shared", cost_estimate={"tokens": 25}))
    page.open("budgets")
    dialog = answer(page, "shared", "Refuse")
    client.answer_budget("shared", {"tokens": 1})
    dialog.get_by_role("button", name="Refuse").click()
    page.see("the budget has asked a new one")
    assert client.get(task.id).status == "ready"
    assert ["409" in error for error in page.errors] == [True]
    page.errors.clear()
    client.answer_budget("shared", {})
