"""Tests that the dashboard shows which agent did the work of a job and where the time went, in a real browser."""

import re
import threading
import time
from typing import Any

import pytest

from taskquorum import Client, Context, Dag, Task, TaskFailed
from tests.support.browser import Watched
from tests.support.cluster import Node
from tests.support.waiting import until
from tests.ui.pages import MARKUP, fact, fits_a_phone, select, serving

pytestmark = [pytest.mark.cluster, pytest.mark.external]


def expect(locator: Any) -> Any:
    # Imported here, so that the tests are skipped if Playwright is missing.
    from playwright import sync_api

    sync_api.expect.set_options(timeout=15_000)
    return sync_api.expect(locator)


def row(page: Watched, name: str) -> Any:
    return page.page.get_by_role("treeitem").filter(has=page.page.get_by_text(name, exact=True))


def has_period(page: Watched, name: str, title: str) -> None:
    """Waits until the bar of a task has a part whose tooltip starts with `title`."""
    row(page, name).locator(f".run-bar [title^='{title}']").first.wait_for(state="attached")


def seconds(text: str) -> float:
    """Returns the first duration in a text."""
    found = re.search(r"([\d.]+) (ms|s)\b", text)
    assert found, text
    return float(found[1]) / (1000 if found[2] == "ms" else 1)


def test_a_job_names_its_agents_and_the_reason_of_each_wait(node: Node, client: Client, page: Watched) -> None:
    """One task holds a claim and a budget. The others wait for these, for the task itself, and for an agent that starts later."""
    go_on = threading.Event()

    def hold(ctx: Context, data: None) -> None:
        go_on.wait(60)
        ctx.add_cost(tokens=10)

    def edit(ctx: Context, data: None) -> None:
        time.sleep(0.3)

    def review(ctx: Context, data: None) -> None:
        time.sleep(0.3)

    client.put_budget("waits", {"tokens": 100}, when_exhausted="ask")
    paid: dict[str, Any] = {"budget": "waits", "cost_estimate": {"tokens": 80}}
    tasks = [
        Task("hold", name="first", writes=["file"], **paid),
        Task("edit", name="same file", writes=["file"]),
        Task("edit", name="costly", **paid),
        Task("edit", name="merge", dependencies=["first"]),
        Task("review", name=MARKUP),
    ]
    waits = {"same file": "a claim", "costly": "a budget", "merge": "a dependency", MARKUP: "an agent"}
    with serving(node, hold, edit, id="writer"):
        job = client.submit(Dag(tasks))
        page.open(f"tasks/{job.id}")
        for name, reason in waits.items():
            has_period(page, name, f"Waiting for {reason}")
            page.see(f"Waiting for {reason}", ".run-legend")
        patterns = page.page.locator(".run-legend i").evaluate_all("(all) => all.map((one) => getComputedStyle(one).background)")
        without_colours = {re.sub(r"rgba?\(.*?\)", "", pattern) for pattern in patterns}
        assert len(without_colours) == len(patterns)
        go_on.set()
        with serving(node, review, id="reviewer"):
            client.wait(job.id, timeout_s=60)
    expect(row(page, "merge").locator(".run-agent")).to_have_text("writer")
    expect(row(page, MARKUP).locator(".run-agent")).to_have_text("reviewer")
    expect(select(page, "same file").locator(".run-times")).to_contain_text("Waiting for a claim")

    page.page.get_by_role("link", name="By agent").click()
    lanes = page.page.get_by_role("list", name="Lanes").get_by_role("listitem")
    expect(lanes.locator(".run-lane-name")).to_have_text([re.compile("reviewer.*1 attempt"), re.compile("writer.*4 attempts")])
    lanes.get_by_role("button", name=f"{MARKUP}. Attempt 1 on reviewer").click()
    expect(page.page.get_by_role("region", name="Details").locator("h2")).to_have_text(MARKUP)
    expect(lanes).to_have_count(2)
    assert page.page.locator("main img").count() == 0
    assert fits_a_phone(page)


def test_a_retried_task_shows_the_work_of_all_attempts(node: Node, client: Client, page: Watched) -> None:
    """The first attempt works for a second, and the second one ends at once. The delay between them is not work."""
    failures = [TaskFailed("flaky", "try again", retryable=True, retry_after_ms=3_000)]

    def port(ctx: Context, data: None) -> None:
        if failures:
            time.sleep(1)
            raise failures.pop()

    with serving(node, port, id="porter"):
        job = client.submit(Dag([Task("port", name="flaky"), Task("port", name="next", dependencies=["flaky"])]))
        client.wait(job.id, timeout_s=60)
    page.open(f"tasks/{job.id}")
    for title in ("Attempt 1 on porter", "Waiting to retry", "Attempt 2 on porter"):
        has_period(page, "flaky", title)
    worked = row(page, "flaky").locator(".run-figure").inner_text()
    assert 1 <= seconds(worked) < 3
    page.page.get_by_role("link", name="Graph", exact=True).click()
    box = page.page.get_by_role("link", name=f"flaky (port): completed, {worked} of work in 2 attempts on porter")
    expect(box.locator(".under")).to_have_text(f"completed in {worked}")


def test_a_graph_inside_a_run_shows_its_progress_instead_of_an_agent(node: Node, client: Client, page: Watched) -> None:
    """The responses are changed so that a run lists a real graph as its child, and the graph is half done."""

    def lead(ctx: Context, data: None) -> None:
        pass

    with serving(node, lead, id="leader"):
        run = client.submit(Task("lead"), wait=True)
        graph = client.submit(Dag([Task("lead", name="done"), Task("unserved", name="open")]))
        client.wait(graph.tasks["done"], timeout_s=60)
    child = dict(client.get(graph.id).raw)

    def with_graph(route: Any) -> None:
        route.fulfill(json={**route.fetch().json(), "children": [child]})

    def with_progress(route: Any) -> None:
        route.fulfill(json={**route.fetch().json(), "progress": 0.5})

    page.page.route(f"**/tasks/distributed/{run.id}?*", with_graph)
    page.page.route(f"**/tasks/distributed/{graph.id}?*", with_progress)
    page.open(f"tasks/{run.id}")
    expect(row(page, "dag").locator(".run-tag")).to_have_text("graph")
    expect(row(page, "dag").locator(".run-agent")).to_have_text("1 of 2")
    expect(row(page, "dag").get_by_title("1 of 2 tasks completed, progress 50 %")).to_be_visible()
    has_period(page, "dag", "Waiting for children")
    assert row(page, "dag").locator("[title^=Attempt]").count() == 0
    expect(row(page, "done").locator(".run-agent")).to_have_text("leader")
    has_period(page, "open", "Waiting for an agent")
    select(page, "dag").get_by_role("link", name="Open task").click()
    page.see("50 %", ".headline")
    page.page.unroute_all(behavior="ignoreErrors")


def test_a_job_of_a_thousand_tasks_needs_a_limited_number_of_requests(node: Node, client: Client, page: Watched) -> None:
    async def tiny(ctx: Context, data: None) -> None:
        pass

    def answer_late(route: Any) -> None:
        time.sleep(4)
        route.continue_()

    with serving(node, tiny, id="quick"):
        job = client.submit(Dag([Task("tiny", name=f"part {index}") for index in range(1_000)]))
        client.wait(job.id, timeout_s=120)
    requests: list[str] = []
    page.page.on("request", lambda request: requests.append(request.url) if "/api/v1/tasks/" in request.url else None)
    # Delay the first response by 4 s, which makes the dashboard postpone its next refresh by 20 s.
    # "By agent" needs events that were never loaded, and must request them at once.
    page.page.route("**/tasks/*/events?*", answer_late, times=1)
    page.open(f"tasks/{job.id}")
    has_period(page, "part 20", "Waiting for an agent")
    assert len(requests) < 80
    page.page.get_by_role("link", name="By agent").click()
    page.see("1,000 attempts")
    page.see("For 800 tasks, only the last attempt is shown")
    assert len(requests) < 230


def test_agents_are_listed_with_their_types_levels_speed_and_devices(node: Node, client: Client, page: Watched) -> None:
    def train(ctx: Context, data: None) -> None:
        time.sleep(0.2)

    resources = {"gpu_milli": 4_000, "gpu_milli/device": 1_000}
    with serving(node, train, id="trainer", capabilities={"python": 0.9}, resources=resources):
        client.submit(Task("train"), wait=True)
        until(lambda: client.agent("trainer")["learned"]["classes"], "the scheduler has recorded the outcome")
        page.open("agents")
        listed = page.page.locator("tr[data-key=trainer]")
        for text in ("train", "python 0.90", "4 × gpu", "100 %"):
            expect(listed.get_by_text(text, exact=True)).to_be_visible()
        expect(listed.get_by_text(re.compile(r"\d m?s train"))).to_be_visible()
        listed.get_by_role("link", name="trainer").click()
        page.see("Estimated chance of success")
        assert fact(page.page, "Success") == "100 %"
        assert "66.7 %" not in page.page.locator("main").inner_text()
