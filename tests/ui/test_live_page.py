"""Tests the dashboard in a real browser on a real cluster: every view, the actions, and node failures while it is open."""

import asyncio
import itertools
import re
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from tests.support.browser import Watched
from tests.support.waiting import until

from .conftest import Stage

pytestmark = [pytest.mark.cluster, pytest.mark.external]

FIRST_VIEW_BYTES_MAX = 200_000


def term(stage: Stage) -> int:
    return int(stage.cluster.leader().call("GET", "/cluster/status").body["term"])


@pytest.fixture
def page(stage: Stage) -> Iterator[Watched]:
    """The dashboard, served by a follower. The test fails if the page logs an error or contacts any other host."""
    first_term, watched = term(stage), Watched(stage.chromium, stage.cluster.follower().url)
    yield watched
    errors = list(watched.errors)
    if errors and term(stage) != first_term:
        # A stalled leader was replaced. The browser itself logs each 503 of that time, and the page loads its data again.
        errors = [error for error in errors if "status of 503" not in error]
    assert (errors, watched.outside) == ([], [])
    watched.close()


@pytest.mark.parametrize(
    ("place", "texts"),
    [
        ("cluster", ["node-3", "2 of 2|3 of 3", "agrees", "itself", "3 of 3 nodes responded."]),
        ("activity", ["Ready to assigned", r"\d/s", "Tasks by status"]),
        ("tasks", ["links", "check", "Older"]),
        ("tasks?status=failed", ["source_gone"]),
        ("tasks/{running}", ["atlas|beryl|cobalt", "Timeline", "part .* of 60", "the handbook", "Why it went there"]),
        ("tasks/{nobody}", ["none of 3 agents", "capability vision: 0.8 of 0.95"]),
        ("tasks/{failed}", ["the page answered 404", "the source is gone"]),
        ("graphs", ["dag"]),
        ("graphs/{graph}", ["find sources", "write report"]),
        ("agents", ["beryl", "vision 0.80"]),
        ("agents/atlas", ["Declared", "0.90", "Learned from", "Leases"]),
        ("conflicts", ["doc:handbook", "holds it"]),
        ("locks", ["nightly-report", "scheduler-1"]),
        ("budgets", ["tides", "provider-a"]),
        ("alerts", ["No alerts are firing|no available agent can run"]),
    ],
)
def test_every_view_shows_its_data(stage: Stage, page: Watched, place: str, texts: list[str]) -> None:
    page.open(place.format(**stage.ids))
    for text in texts:
        page.page.locator("main").get_by_text(re.compile(text)).first.wait_for(state="attached")


def test_an_action_asks_for_confirmation_and_works_with_the_keyboard(stage: Stage, page: Watched) -> None:
    """Dismissing the Cancel dialog keeps the task. Confirming it cancels the task, and the page shows the new status."""
    with Client(stage.cluster.leader().url) as client:
        page.open(f"tasks/{client.submit(Task('none')).id}")
    cancel = page.page.get_by_role("button", name="Cancel…")
    dialog = page.page.get_by_role("dialog")
    cancel.focus()
    page.page.keyboard.press("Enter")
    dialog.get_by_text("No agent is running the task.").wait_for()
    page.page.keyboard.press("Escape")
    dialog.wait_for(state="hidden")
    assert page.page.locator(".headline .state").inner_text() == "ready"
    cancel.click()
    dialog.get_by_role("button", name="Cancel the task").click()
    page.page.get_by_role("status").get_by_text("The task is cancelled.").wait_for()
    page.page.locator(".headline .state").get_by_text("cancelled").wait_for()


def test_an_open_conflict_is_decided_from_the_page(stage: Stage, page: Watched) -> None:
    """Two waiting tasks write the same resource, and the operator chooses the later task as the winner."""
    with Client(stage.cluster.leader().url) as client:
        first, second = (client.submit(Task("none", writes=["doc:minutes"])).id for _ in range(2))
        page.open("conflicts")
        page.page.locator("li", has_text="doc:minutes").get_by_role("button", name="Decide…").first.click()
        dialog = page.page.get_by_role("dialog")
        dialog.get_by_label("Decision").select_option("Go first, cancel others")
        page.see(f"none {first[-8:]} (ready) is cancelled", "dialog")
        dialog.get_by_role("button", name="Decide").click()
        page.page.get_by_role("status").get_by_text("Decided for").wait_for()
        assert (client.get(first).status, client.get(second).status) == ("cancelled", "ready")


def test_the_dashboard_asks_for_a_token_after_a_401(stage: Stage) -> None:
    """After a 401, one dialog asks for the token. All later requests carry it, including the event stream."""
    page = Watched(stage.chromium, stage.cluster.follower().url)

    def guard(route: Any) -> None:
        if route.request.headers.get("authorization") == "Bearer secret":
            route.continue_()
        else:
            route.fulfill(status=401, content_type="application/problem+json", body='{"detail": "a token is needed"}')

    page.page.route("**/api/v1/**", guard)
    page.page.goto(f"{page.url}/ui/#/locks")
    page.page.get_by_role("dialog").get_by_label("Token").fill("secret")
    page.page.keyboard.press("Enter")
    page.see("nightly-report")
    page.page.locator("#node").get_by_text("live", exact=True).wait_for()
    assert [error for error in page.errors if "401" not in error] == []
    page.close()


def test_a_narrow_page_does_not_scroll_sideways(stage: Stage) -> None:
    page = Watched(stage.chromium, stage.cluster.follower().url, viewport={"width": 360, "height": 740})
    for place in ("cluster", "tasks", f"tasks/{stage.ids['running']}", f"graphs/{stage.ids['graph']}", "agents", "budgets"):
        page.open(place)
        assert page.page.evaluate("document.documentElement.scrollWidth") <= 360, place
    page.close()


def test_a_log_is_followed_and_a_long_text_stays_inside(stage: Stage, page: Watched) -> None:
    """A progress message of 2,000 characters without spaces does not widen the page.

    The log follows the newest line until the user scrolls up, and then stays in place while it grows.
    """
    loop, stop = asyncio.new_event_loop(), asyncio.Event()
    agent = Agent([node.url for node in stage.cluster.nodes.values()], id="chatty")

    @agent.task("chatty")
    async def chatty(context: Context, data: Any) -> None:
        context.progress(0.1, "https://example.org/" + "a" * 2_000)
        for number in itertools.count():
            context.log(f"line {number}")
            await asyncio.sleep(0.05)

    thread = threading.Thread(target=lambda: loop.run_until_complete(agent.serve(stop)))
    thread.start()
    try:
        with Client(stage.cluster.leader().url) as client:
            task = client.submit(Task("chatty"))
            page.open(f"tasks/{task.id}")
            page.page.locator(".log").get_by_text("line 60", exact=True).wait_for(state="attached")
            assert page.page.evaluate("document.documentElement.scrollWidth") <= page.page.viewport_size["width"]
            log = "((one) => [one.scrollTop, one.scrollHeight - one.clientHeight])(document.querySelector('.log'))"
            top, end = page.page.evaluate(log)
            assert end > 0 and end - top < 5
            page.page.evaluate("document.querySelector('.log').scrollTop = 10")
            page.page.locator(".log").get_by_text("line 120", exact=True).wait_for(state="attached")
            assert page.page.evaluate(log)[0] == 10
            client.cancel(task.id)
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(30)
        loop.close()


def test_the_token_button_is_visible_on_a_phone(stage: Stage) -> None:
    page = Watched(stage.chromium, stage.cluster.follower().url, viewport={"width": 390, "height": 844})
    page.open("cluster")
    assert page.page.locator("#token").is_visible()
    page.close()


def test_the_first_view_is_small(stage: Stage, page: Watched) -> None:
    """The size includes the first page of tasks."""
    page.open()
    page.page.get_by_role("region", name="Tasks").wait_for()
    assert 20_000 < page.first_load_bytes() <= FIRST_VIEW_BYTES_MAX


def test_the_dashboard_survives_a_dead_leader_and_links_to_other_nodes_if_its_own_dies(stage: Stage) -> None:
    """When the leader is killed, the page shows the new leader without an error.

    When the page's own node is killed, the page links to the other nodes. It reconnects by itself when the node is back.
    """
    cluster = stage.cluster
    leader, own = cluster.leader(), cluster.follower()
    page = Watched(stage.chromium, own.url)
    page.open("cluster")
    leader.kill()
    page.page.get_by_text(re.compile(r"node-\d became the leader in term")).first.wait_for()
    page.page.locator("tr[data-key]", has_text=leader.name).get_by_text(re.compile("suspect|down")).first.wait_for()
    assert (page.errors, page.outside) == ([], [])
    cluster.restart(leader)
    own.kill()
    page.see(f"{own.name} is not responding.")
    other = next(node for node in cluster.alive)
    link = page.page.get_by_role("link", name=f"{other.name}, 127.0.0.1:{other.http_port}")
    assert link.get_attribute("href") == f"{other.url}/ui/#/cluster?tenant=default"
    cluster.restart(own)
    page.page.locator("#node .state").get_by_text("live", exact=True).wait_for()
    until(lambda: page.page.locator("#lost").inner_text() == "", "the page has reconnected")
    # Ignore the network errors that the browser itself logs while the server is down.
    assert [error for error in page.errors if "net::ERR_" not in error] == []
    page.close()
