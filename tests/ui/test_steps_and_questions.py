"""A task's steps and a budget's question on the live page, in a real browser."""

import asyncio
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task, TaskFailed
from testkit.browser import Watched, browser, missing
from testkit.cluster import Cluster, Node, until
from testkit.fleet import agent_in_thread

pytestmark = pytest.mark.cluster

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    if missing():
        pytest.skip(missing())
    with browser() as started:
        yield started


@pytest.fixture(scope="module")
def node(chromium: Any) -> Iterator[Node]:
    with Cluster(1) as cluster:
        yield cluster.leader()


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with Client(node.url) as opened:
        yield opened


@pytest.fixture
def page(chromium: Any, node: Node) -> Iterator[Watched]:
    watched = Watched(chromium, node.url)
    yield watched
    assert (watched.errors, watched.outside) == ([], [])
    watched.close()


def serving(node: Node, *functions: Callable[..., Any]) -> AbstractContextManager[None]:
    """An agent with a task type for each function."""
    agent = Agent(node.url, slots=4, drain_grace_s=0)
    for function in functions:
        agent.add(function.__name__, function)
    return agent_in_thread(agent)


def steps(page: Watched) -> list[list[str]]:
    """The cells of each step that is shown, but for its time."""
    rows = page.page.locator("section[data-key=Steps] tbody tr")
    return rows.evaluate_all("(rows) => rows.map((row) => [...row.cells].slice(0, -1).map((cell) => cell.textContent))")


def shows(page: Watched, *expected: tuple[str, str]) -> None:
    """Waits until the steps have these names and statuses."""
    until(lambda: [tuple(row[:2]) for row in steps(page)] == list(expected), f"the page shows {expected}")


# ---- steps ---------------------------------------------------------------------------------------


def test_steps_are_shown_as_text_with_cost_and_child(node: Node, client: Client, page: Watched) -> None:
    """Scenario: a paid call with a long answer, a child, and a step that fails with markup → a row each, inside the page's width;
    Try again → the error goes, and the step that now succeeds takes its place."""
    failures = [TaskFailed("refused", MARKUP, retryable=False)]

    def ask(ctx: Context) -> str:
        ctx.add_cost(tokens=1_200)
        return "a" * 100_000

    def send() -> str:
        if failures:
            raise failures.pop()
        return "sent"

    def plan(ctx: Context, data: None) -> list[str]:
        return ["tides"]

    def article(ctx: Context, data: None) -> None:
        ctx.step("ask", ask, ctx, estimate={"tokens": 2_000})
        ctx.step("ask", lambda: None)
        ctx.call(Task("plan"))
        ctx.step(MARKUP, send, key="k")

    with serving(node, article, plan):
        task = client.submit(Task("article"), wait=True)
        child = client.steps(task.id)[2]["child_id"]
        page.open(f"tasks/{task.id}")
        assert steps(page) == [
            ["ask", "completed", "tokens 1,200", "–", '"' + "a" * 299 + "…"],
            ["ask #2", "completed", "–", "–", "null"],
            ["plan", "completed", "–", child[-8:], '["tides"]'],
            [f"{MARKUP} [k]", "failed", "–", "–", f"refused: {MARKUP}"],
        ]
        assert page.page.locator("main img").count() == 0
        assert page.page.get_by_role("region", name="Steps").evaluate("(one) => one.scrollWidth <= one.clientWidth")
        page.page.set_viewport_size({"width": 360, "height": 740})
        assert page.page.evaluate("document.documentElement.scrollWidth") <= 360
        page.page.get_by_role("button", name="Try again…").click()
        page.page.get_by_role("dialog").get_by_role("button", name="Try again").click()
        shows(page, ("ask", "completed"), ("ask #2", "completed"), ("plan", "completed"), (f"{MARKUP} [k]", "completed"))
    page.page.get_by_role("link", name=child[-8:]).click()
    page.page.get_by_role("heading", name="plan").wait_for()
    assert page.page.get_by_role("heading", name="Steps").count() == 0


def test_steps_of_a_running_attempt_are_followed(node: Node, client: Client, page: Watched) -> None:
    """Scenario: without any event, an effect begins, ends, is forgotten, and another step follows → the page shows each stage."""
    go_on = threading.Semaphore(0)

    def proceed() -> bool:
        return go_on.acquire(timeout=30)

    def watch(ctx: Context, data: None) -> None:
        proceed()
        ctx.effect("post", proceed)
        proceed()
        ctx.save_checkpoint(1, forget_steps=True)
        proceed()
        ctx.step("read", int, 2)
        proceed()

    with serving(node, watch):
        page.open(f"tasks/{client.submit(Task('watch')).id}")
        page.see("running", within=".headline")
        for stage in ([("post", "begun")], [("post", "completed")], [], [("read", "completed")]):
            go_on.release()
            shows(page, *stage)
        go_on.release()
        page.see("completed", within=".headline")


def test_ten_thousand_steps_are_paged_and_loaded_once(node: Node, client: Client, page: Watched) -> None:
    """Scenario: 10,000 steps of 1 kB, more than one answer of the API holds → a hundred a page, which the address names."""

    async def many(ctx: Context, data: None) -> None:
        for _ in range(20):
            await asyncio.gather(*(ctx.step("round", answer) for _ in range(500)))

    async def answer() -> str:
        return "x" * 1_000

    with serving(node, many):
        task = client.submit(Task("many"), wait=True, timeout_s=60)
    asked: list[str] = []
    page.page.on("request", lambda request: asked.extend(re.findall(r"/steps\?after=(\d+)", request.url)))
    page.open(f"tasks/{task.id}")
    page.see("1 to 100 of 10,000")
    for button, first in (("Next", 101), ("Last", 9_901), ("Previous", 9_801)):
        page.page.get_by_role("button", name=button).click()
        page.see(f"{first:,} to {first + 99:,} of 10,000")
        assert len(steps(page)) == 100
    assert asked.count("0") == 1 and len(asked) > 1
    assert [row[0] for row in steps(page)] == [f"round #{step['n'] + 1}" for step in client.steps(task.id)[9_800:9_900]]
    page.page.reload()
    page.see("9,801 to 9,900 of 10,000")


# ---- questions -----------------------------------------------------------------------------------


def answer(page: Watched, budget: str, button: str) -> Any:
    """Opens the dialog of a question's button."""
    page.page.locator(".cards > li", has_text=budget).get_by_role("button", name=f"{button}…").click()
    return page.page.get_by_role("dialog")


def test_a_question_is_granted_in_parts(client: Client, page: Watched) -> None:
    """Scenario: a task lacks 0.0015 of money → 0.001 are granted, and the budget asks again; the rest, as proposed → it fits."""
    name = f"a/b {MARKUP}"
    client.put_budget(name, {"money": 1_000}, when_exhausted="ask")
    page.open("budgets")
    client.submit(Task("none", budget=name, cost_estimate={"money": 2_500}))
    page.see("lacks 0.0015 money")
    dialog = answer(page, name, "Grant")
    dialog.get_by_label("Add money").fill("0.001")
    page.page.keyboard.press("Enter")
    page.see("is 0.002 money. It asks again.")
    page.see("lacks 0.0005 money")
    answer(page, name, "Grant").get_by_role("button", name="Grant").click()
    page.page.get_by_role("heading", name="Questions").wait_for(state="detached")
    assert client.budget(name)["units"]["money"] == {"limit": 2_500, "reserved": 2_500, "spent": 0, "left": 0}


def test_a_question_of_the_chosen_tenant_is_refused(node: Node, client: Client, page: Watched) -> None:
    """Scenario: the tenant has more budgets than a page holds, and the last one asks → it is refused, and its task fails."""
    assert node.call("PUT", "/tenants/red", {}).status == 201
    for name in (*range(200), "support"):
        assert node.call("PUT", f"/budgets/{name}?tenant=red", {"limits": {"tokens": 10}, "when_exhausted": "ask"}).status == 201
    task = client.submit(Task("none", tenant="red", budget="support", cost_estimate={"tokens": 25}))
    page.open("budgets")
    page.page.get_by_label("Tenant").select_option("red")
    page.page.get_by_role("link", name="Next").click()
    answer(page, "support", "Refuse").get_by_role("button", name="Refuse").click()
    page.see("support gets no more.")
    assert client.get(task.id).raw["error"]["code"] == "budget_exhausted"


def test_an_answer_does_not_reach_a_later_question(client: Client, page: Watched) -> None:
    """Scenario: while the dialog is open, another operator grants too little → the page's refusal is refused."""
    client.put_budget("shared", {"tokens": 10}, when_exhausted="ask")
    task = client.submit(Task("none", budget="shared", cost_estimate={"tokens": 25}))
    page.open("budgets")
    dialog = answer(page, "shared", "Refuse")
    client.answer_budget("shared", {"tokens": 1})
    dialog.get_by_role("button", name="Refuse").click()
    page.see("the budget asks another by now")
    assert client.get(task.id).status == "ready"
    assert ["409" in error for error in page.errors] == [True]
    page.errors.clear()
    client.answer_budget("shared", {})
