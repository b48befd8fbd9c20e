"""The live page in a real browser on a real cluster: every view, the actions, and a leader that is killed while it is open."""

import asyncio
import itertools
import re
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from testkit.browser import Watched
from testkit.cluster import until

from .conftest import Stage

pytestmark = pytest.mark.cluster

FIRST_VIEW_MS_MAX = 1_000
FIRST_VIEW_BYTES_MAX = 200_000


@pytest.fixture
def page(stage: Stage) -> Iterator[Watched]:
    """A page at a node that does not lead. Whatever a test does with it, it must log no error and ask nobody else."""
    watched = Watched(stage.chromium, stage.cluster.follower().url)
    yield watched
    assert (watched.errors, watched.outside) == ([], [])
    watched.close()


@pytest.mark.parametrize(
    ("place", "texts"),
    [
        ("cluster", ["node-3", "2 of 2|3 of 3", "agrees", "itself", "3 of 3 nodes answered."]),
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
        ("conflicts", ["doc:handbook", "won"]),
        ("locks", ["nightly-report", "scheduler-1"]),
        ("budgets", ["tides", "provider-a"]),
        ("alerts", ["Nothing is wrong|no living agent can take them"]),
    ],
)
def test_every_view_shows_what_there_is(stage: Stage, page: Watched, place: str, texts: list[str]) -> None:
    page.open(place.format(**stage.ids))
    for text in texts:
        page.page.locator("main").get_by_text(re.compile(text)).first.wait_for(state="attached")


def test_an_action_asks_first_and_is_done_by_keyboard(stage: Stage, page: Watched) -> None:
    """Scenario: a task that nobody can do → Cancel, keep it; Cancel again, confirm → it is cancelled, and the page says so."""
    page.open(f"tasks/{stage.ids['nobody']}")
    cancel = page.page.get_by_role("button", name="Cancel…")
    dialog = page.page.get_by_role("dialog")
    cancel.focus()
    page.page.keyboard.press("Enter")
    dialog.get_by_text("No agent has it now.").wait_for()
    page.page.keyboard.press("Escape")
    dialog.wait_for(state="hidden")
    assert page.page.locator(".headline .state").inner_text() == "ready"
    cancel.click()
    dialog.get_by_role("button", name="Cancel the task").click()
    page.page.get_by_role("status").get_by_text("The task is cancelled.").wait_for()
    page.page.locator(".headline .state").get_by_text("cancelled").wait_for()


def test_an_open_conflict_is_decided_from_the_page(stage: Stage, page: Watched) -> None:
    """Scenario: two tasks that nobody does yet write one file → the operator says that the later one goes first."""
    with Client(stage.cluster.leader().url) as client:
        first, second = (client.submit(Task("none", writes=["doc:minutes"])).id for _ in range(2))
        page.open("conflicts")
        page.page.locator("li", has_text="doc:minutes").get_by_role("button", name="Decide…").first.click()
        dialog = page.page.get_by_role("dialog")
        dialog.get_by_label("Goes on").select_option(second)
        dialog.get_by_label("The others").select_option("cancel")
        dialog.get_by_role("button", name="Decide").click()
        page.page.get_by_role("status").get_by_text("Decided:").wait_for()
        assert (client.get(first).status, client.get(second).status) == ("cancelled", "ready")


def test_a_node_that_wants_a_token_is_given_one(stage: Stage) -> None:
    """Scenario: every call without the right token gets 401 → one dialog asks for it → all calls carry it, the stream too."""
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
    """Scenario: a task tells its progress in 2,000 letters without a space and logs line after line → the page keeps its width,
    and shows the newest line; the reader scrolls up → what is read stays, while the log grows."""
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


def test_a_phone_has_the_button_for_the_token(stage: Stage) -> None:
    page = Watched(stage.chromium, stage.cluster.follower().url, viewport={"width": 390, "height": 844})
    page.open("cluster")
    assert page.page.locator("#token").is_visible()
    page.close()


def test_the_first_view_is_quick_and_small(stage: Stage) -> None:
    """The best of five: the machine has other things to do."""
    times = []
    for _ in range(5):
        page = Watched(stage.chromium, stage.cluster.follower().url)
        page.open()
        page.page.wait_for_selector(".figures")
        times.append(page.page.evaluate("performance.getEntriesByName('first-view')[0].startTime"))
        entries = "[...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]"
        size = page.page.evaluate(f"{entries}.reduce((sum, one) => sum + one.transferSize, 0)")
        page.close()
    print(f"first view: {min(times):.0f} ms, {size:,} bytes")
    assert min(times) <= FIRST_VIEW_MS_MAX
    assert 20_000 < size <= FIRST_VIEW_BYTES_MAX


def test_a_dead_leader_is_seen_and_a_dead_node_says_where_to_go(stage: Stage) -> None:
    """Scenario: the leader is killed → the page shows the next one, without an error; then the page's own node is killed → the
    page names the others; it comes back → the page goes on by itself."""
    cluster = stage.cluster
    leader, own = cluster.leader(), cluster.follower()
    page = Watched(stage.chromium, own.url)
    page.open("cluster")
    leader.kill()
    page.page.get_by_text(re.compile(r"node-\d leads, term")).wait_for()
    page.page.locator("tr[data-key]", has_text=leader.name).get_by_text(re.compile("suspect|down")).first.wait_for()
    assert (page.errors, page.outside) == ([], [])
    cluster.restart(leader)
    own.kill()
    page.see(f"{own.name} does not answer.")
    other = next(node for node in cluster.alive)
    link = page.page.get_by_role("link", name=f"{other.name}, 127.0.0.1:{other.http_port}")
    assert link.get_attribute("href") == f"{other.url}/ui/#/cluster"
    cluster.restart(own)
    page.page.locator("#node .state").get_by_text("live", exact=True).wait_for()
    until(lambda: page.page.locator("#lost").inner_text() == "", "the page has its node again")
    # What the browser itself says of a server that is gone is no error of the page.
    assert [error for error in page.errors if "net::ERR_" not in error] == []
    page.close()
