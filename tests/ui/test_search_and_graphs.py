"""Tests the dashboard's search, bulk actions, graphs and pauses in a real browser.

Each test uses task types of its own, because all tests share one node.
"""

import re
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Dag, Task, TaskFailed
from tests.support.browser import Watched
from tests.support.cluster import Cluster, Node
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until
from tests.ui.pages import shows_tasks

pytestmark = [pytest.mark.cluster, pytest.mark.external]

ODD_TEXT = "<img src=x onerror=alert(1)> مرحبا & 100% ?#"
PROVIDER_IS_BACK = threading.Event()


async def divide(ctx: Context, number: int) -> float:
    if number == 0:
        raise TaskFailed("zero", "cannot divide by zero", retryable=False)
    return 1 / number


async def call_provider(ctx: Context, number: int) -> str:
    if not PROVIDER_IS_BACK.is_set():
        raise TaskFailed("overloaded", f"request {number} was rejected", retryable=False)
    return "done"


async def reject(ctx: Context, error: list[str]) -> None:
    raise TaskFailed(*error, retryable=False)


async def delegate(ctx: Context, count: int) -> Any:
    return await ctx.gather([Task("supervise", count)])


async def supervise(ctx: Context, count: int) -> Any:
    return await ctx.gather(Task("divide", number + 1, name=f"part {number}") for number in range(count))


@pytest.fixture(scope="module")
def node(chromium: Any) -> Iterator[Node]:
    with Cluster(1) as cluster:
        agent = Agent(cluster.leader().url, slots=32, drain_grace_s=0)
        for function in (divide, call_provider, reject, delegate, supervise):
            agent.add(function.__name__, function)
        with agent_in_thread(agent):
            yield cluster.leader()


@pytest.fixture(scope="module")
def client(node: Node) -> Iterator[Client]:
    with Client(node.url) as opened:
        yield opened


@pytest.fixture
def page(chromium: Any, node: Node) -> Iterator[Watched]:
    """The dashboard. The test fails if it logs an error or contacts any other host."""
    watched = Watched(chromium, node.url)
    # If the layout shifts under a click, Playwright stops that click at the window and repeats it. The document sees only one.
    watched.page.add_init_script("window.clicks = 0; document.addEventListener('pointerup', () => window.clicks++, true)")
    yield watched
    assert (watched.errors, watched.outside) == ([], [])
    watched.close()


def finished_graph(client: Client, count: int, zeros: tuple[int, ...]) -> tuple[str, dict[str, str]]:
    """Runs one task followed by `count` parallel tasks, of which those at `zeros` fail. Returns the graph's and tasks' ids."""
    parts = [
        Task("divide", int(number not in zeros), name=f"part {number}", dependencies=["first"], optional=True)
        for number in range(count)
    ]
    graph = client.submit(Dag([Task("divide", 1, name="first"), *parts]))
    client.wait_many(list(graph.tasks.values()), timeout_s=120)
    return graph.id, graph.tasks


def test_24_tasks_that_failed_with_one_error_are_retried_in_two_clicks(client: Client, page: Watched) -> None:
    """The task with the same code but another message is in a group of its own, and stays failed."""
    ids = [task.id for task in client.submit_many([Task("call_provider", number) for number in range(24)], wait=True)]
    other = client.submit_many([Task("reject", ["overloaded", "the queue is full"])], wait=True)[0]
    revision = client.get(other.id)["revision"]
    PROVIDER_IS_BACK.set()
    page.open()
    page.page.get_by_role("button", name="Retry 24 tasks that failed with overloaded").click()
    confirm = page.page.get_by_role("dialog").get_by_role("button", name="Retry 24 tasks")
    confirm.wait_for()
    assert {client.get(one).status for one in ids} == {"failed"}
    confirm.click()
    page.see("Retried 24 tasks.")
    assert page.page.evaluate("clicks") == 2
    assert [task.result for task in client.wait_many(ids, timeout_s=60)] == ["done"] * 24
    assert client.get(other.id)["revision"] == revision


def test_a_failed_run_is_one_click_away_and_its_children_are_not_listed(client: Client, page: Watched) -> None:
    graph = client.submit(Dag([Task("divide", 0, name="child")]))
    client.wait(graph.id, timeout_s=60)
    page.open()
    row = page.page.locator(f'tr[data-key="{graph.id}"]')
    row.get_by_text("failed", exact=True).wait_for()
    assert page.page.locator(f'tr[data-key="{graph.tasks["child"]}"]').count() == 0
    row.get_by_role("link").first.click()
    page.page.wait_for_url(re.compile(f"#/tasks/{graph.id}"))
    page.see("cannot divide by zero")
    assert page.page.evaluate("clicks") == 1
    page.open(f"tasks?status=failed&parent={graph.id}")
    shows_tasks(page, graph.tasks["child"])


def test_each_filter_works_with_the_keyboard_and_is_kept_in_the_url(client: Client, page: Watched) -> None:
    odd = client.submit(Task("reject", ["odd_code", ODD_TEXT], name=f"report {ODD_TEXT}", labels={"team": ODD_TEXT})).id
    plain = client.submit(Task("unserved")).id
    client.wait(odd, timeout_s=60)
    box = page.page.get_by_role("searchbox")
    searches = [f"id:{odd[-8:]}", ODD_TEXT, f'name:"{ODD_TEXT.upper()}"', f'label:team="{ODD_TEXT}"', "error:odd_code"]
    for text, found in [*((one, odd) for one in searches), (" type:unserved ", plain)]:
        page.open("tasks")
        page.page.get_by_role("link", name="Clear filters").wait_for(state="detached")
        box.press_sequentially(text)
        page.page.keyboard.press("Enter")
        shows_tasks(page, found)
    page.page.reload()
    shows_tasks(page, plain)
    assert box.input_value() == "type:unserved"
    page.page.get_by_text("Filters", exact=True).press("Enter")
    page.page.get_by_role("button", name="status:failed").press("Enter")
    page.see("No top-level run matches this search.")
    page.page.go_back()
    shows_tasks(page, plain)
    assert box.input_value() == "type:unserved"
    for period, found in (("before:2020-01-01", ()), ("since:1h", (plain,))):
        box.fill(f"type:unserved {period}")
        box.press("Enter")
        shows_tasks(page, *found)


def test_cancelling_all_matches_leaves_later_tasks_alone(client: Client, page: Watched) -> None:
    early = [client.submit(Task("stuck")).id for _ in range(3)]
    page.open("tasks?task_type=stuck")
    page.page.get_by_role("button", name="Cancel matching…").press("Enter")
    confirm = page.page.get_by_role("dialog").get_by_role("button", name="Cancel 3 tasks")
    confirm.wait_for()
    late = client.submit(Task("stuck")).id
    confirm.press("Enter")
    page.see("Cancelled 3 tasks.")
    assert [client.get(one).status for one in (*early, late)] == ["cancelled"] * 3 + ["ready"]
    page.page.get_by_role("button", name="Retry matching…").press("Enter")
    page.see("There is nothing to retry.")


def test_a_graph_is_zoomed_and_its_failures_are_visited_in_turn(client: Client, page: Watched) -> None:
    graph, tasks = finished_graph(client, 40, zeros=(20, 38))
    page.open(f"graphs/{graph}")
    fits = "() => ((frame) => frame.scrollHeight <= frame.clientHeight)(document.querySelector('.graph'))"
    page.page.get_by_role("button", name="Zoom in").click()
    page.see("125 %")
    assert not page.page.evaluate(fits)
    page.page.get_by_role("button", name="Fit").click()
    page.page.wait_for_function(fits)
    in_frame = """(id) => {
        const box = document.querySelector(`.asked[data-key="${id}"]`)?.getBoundingClientRect();
        const frame = document.querySelector(".graph").getBoundingClientRect();
        return box && box.top >= frame.top && box.bottom <= frame.bottom && box.height >= 40;
    }"""
    first, second = sorted([tasks["part 20"], tasks["part 38"]])
    for failed in (first, second, first):
        page.page.get_by_role("button", name="Next failure").press("Enter")
        page.page.wait_for_function(in_frame, arg=failed)
        page.see("cannot divide by zero")
    page.page.locator(".graph").press("0")
    page.page.wait_for_function(fits)


def test_a_large_group_opens_with_its_failed_task_first(client: Client, page: Watched) -> None:
    graph, tasks = finished_graph(client, 301, zeros=(250,))
    page.open(f"graphs/{graph}")
    page.page.get_by_role("link", name="Group of 301 tasks of type divide: 1 failed").press("Enter")
    rows = page.page.get_by_role("region", name="Tasks of the group").locator("tbody tr")
    assert rows.first.get_attribute("data-key") == tasks["part 250"]
    assert rows.count() == 100
    page.page.get_by_role("link", name="Next", exact=True).click()
    page.see("Page 2 of 4")


def test_a_run_with_awaited_children_is_listed_under_graphs(client: Client, page: Watched) -> None:
    """The run is itself an awaited child, and its graph still shows its own children."""
    parent = client.submit(Task("delegate", 3), wait=True, timeout_s=60).id
    run = client.list(parent=parent).items[0]["id"]
    page.open("graphs")
    page.page.locator(f'a[href="#/graphs/{parent}"]').wait_for()
    page.page.locator(f'a[href="#/graphs/{run}"]').click()
    page.see("3 of 3 tasks finished")
    assert page.page.locator(".box").count() == 3


def test_a_pause_is_created_and_ended(client: Client, page: Watched) -> None:
    page.open("pauses")
    page.page.get_by_role("button", name="Pause tasks…").click()
    dialog = page.page.get_by_role("dialog")
    dialog.get_by_label("Name of the pause").fill("outage")
    dialog.get_by_label("Select tasks by").select_option("label")
    dialog.get_by_role("button", name="Pause").click()
    dialog.get_by_text("The value is empty.").wait_for()
    dialog.get_by_role("textbox", name="Value").fill("provider=slow")
    dialog.get_by_label("Reason").fill(ODD_TEXT)
    page.page.keyboard.press("Enter")
    page.see("Tasks with the label provider=slow")
    page.see(ODD_TEXT)
    task = client.submit(Task("divide", 2, labels={"provider": "slow"})).id
    until(lambda: "pause" in client.explain(task)["why"], "the pause holds the task back")
    page.page.get_by_role("button", name="End the pause outage").click()
    dialog.get_by_role("button", name="Resume").click()
    page.see("No tasks are paused.")
    assert client.wait(task, timeout_s=60).result == 0.5


def test_a_task_shows_why_its_agent_was_chosen_and_what_other_agents_lack(client: Client, page: Watched) -> None:
    task_id = client.wait(client.submit(Task("divide", 4)).id, timeout_s=60).id
    explained = client.explain(task_id)
    page.page.route("**/explain*", lambda route: route.fulfill(json=explained))
    runner_up = {"agent_id": "slow", "terms": {"match": 1.0}}
    explained["decision"] = {"agent_id": "fast", "terms": {"match": 0.9}, "instead_of": runner_up, "note": "It is faster."}
    page.open(f"tasks/{task_id}")
    page.see("It is faster.")
    lack = {"constraint": "failed_before", "detail": "the task has failed on this agent"}
    explained["candidates"] = [{"agent_id": "broken", "feasible": False, "lacks": [lack], "p50_ms": 42_000}]
    explained["agents"] = {"known": 1, "feasible": 0, "blocked": [lack]}
    page.page.reload()
    page.see("the task has failed on this agent")
    page.see("42 s")


def test_every_link_of_the_menu_is_on_a_phones_screen_and_opens_its_view(client: Client, page: Watched) -> None:
    client.submit(Task("reject", ["long_" * 10, ODD_TEXT * 20], name="n" * 200))
    page.page.set_viewport_size({"width": 390, "height": 844})
    page.open("nowhere/%E0%A4%A")
    page.see('The dashboard has no view named "nowhere".')
    for link in page.page.get_by_role("navigation", name="Views").get_by_role("link").all():
        box = link.bounding_box()
        assert box["x"] >= 0 and box["x"] + box["width"] <= 390, link.inner_text()
        link.press("Enter")
        link.and_(page.page.locator("[aria-current]")).wait_for()
        page.page.locator("#view > [data-key=wait]").wait_for(state="detached")
        assert page.page.evaluate("document.documentElement.scrollWidth") <= 390, link.inner_text()
