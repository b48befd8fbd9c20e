"""Tests in a real browser that the dashboard shows the whole cluster: all alerts, holders, tenants and pages."""

import asyncio
from pathlib import Path

import pytest

from taskquorum import Client, Retry, Task
from tests.support.browser import Watched
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.waiting import until
from tests.ui.conftest import SETTINGS
from tests.ui.pages import serving

pytestmark = [pytest.mark.cluster, pytest.mark.external]


def test_a_node_shows_the_alerts_of_another_and_says_when_it_has_no_leader(chromium):
    cluster = Cluster(3, settings=SETTINGS, timers=QUICK_ELECTIONS)
    first, second, third = cluster.nodes.values()
    shared = Path(third.command[-1])
    strict = shared.with_name("strict.toml")
    strict.write_text(shared.read_text().replace("disk_free = 0", "disk_free = 1"))
    third.command[-1] = str(strict)
    with cluster, Client(first.url) as client:
        page = Watched(chromium, first.url)
        page.open("alerts")
        page.see("disk full on node-3")
        assert ("disk_full", "node-3") in [(alert["name"], alert["node_id"]) for alert in client.alerts()["items"]]

        first.call("POST", "/agents", {"id": "gamma", "task_types": ["nothing"]})
        client.drain_node("node-1")
        page.open("agents")
        page.see("Gets no work, because node-1 is being drained")

        second.kill()
        third.kill()
        for view in ("alerts", "locks", "tasks"):
            page.open(view)
            page.see("node-1 has no leader, so the data below may be old.")
        page.open("alerts")
        page.see("node-3 may have alerts that are missing here")
        page.close()


def test_holders_and_waiters_are_listed_by_name_in_pages_and_found_by_resource(client, page):
    first = client.submit(Task("editor", writes=["doc:42"]))
    second = client.submit(Task("translator", writes=["doc:42"]))
    client.submit(Task("indexer", reads=["doc:*"]))
    client.submit(Task("loner", writes=["repo/z"]))
    for number in range(101):
        client.acquire_lock(f"lock-{number:03}", "owner", ttl=600)
    client.cancel(first.id)

    page.open("locks")
    claims = page.page.get_by_role("region", name="Claims").locator("tbody tr")
    page.see("loner")
    page.page.get_by_role("navigation", name="Pages of locks").get_by_text("Next").click()
    page.see("lock-100")
    page.page.get_by_label("Search locks and claims").fill("doc:42")
    page.page.keyboard.press("Enter")
    page.see("No locks match this search.")
    cells = [[cell.split()[0] for cell in row.locator("td").all_inner_texts()] for row in claims.all()]
    assert cells == [
        ["indexer", "waits", "–", "doc:*", "translator", "ready"],
        ["translator", "holds", "doc:42", "–", "–", "ready"],
    ]
    assert {conflict["holder"]["task_id"] for conflict in client.conflicts(open=True).items} == {second.id}


def test_an_agent_shows_its_slots_and_stays_drained_after_a_restart(node, client, page):
    async def wide(ctx, data):
        await asyncio.sleep(60)

    with serving(node, wide, id="gamma"):
        task = client.wait(client.submit(Task("wide", resources={"slots": 4})).id, until="running")
        page.open("agents/gamma")
        page.see("4 of 4 slots in use")
        page.see(f"wide {task.id[-8:]}")
        page.page.get_by_role("button", name="Drain gamma").click()
        page.page.get_by_role("button", name="Drain the agent").click()
        page.see("gamma receives no new tasks.")
        client.cancel(task.id, kill=True)
    page.see("Stays drained when it returns")
    with serving(node, wide, id="gamma"):
        until(lambda: client.agent("gamma")["status"] == "draining", "the new process is drained")
        client.drain_agent("gamma", drain=False)
    with serving(node, wide, id="gamma"):
        until(lambda: client.agent("gamma")["status"] == "up", "the drain at the agent's own exit has ended")


def test_an_agent_that_keeps_failing_is_shown_as_paused_and_has_no_median(node, client, page):
    def flaky(ctx, data):
        raise RuntimeError("broken")

    def fail_more():
        for _ in range(3):
            client.submit(Task("flaky", retry=Retry(attempts=1)), wait=True)
        return "Paused for flaky" in page.page.locator("#view").inner_text()

    with serving(node, flaky, id="broken"):
        until(lambda: "broken" in [agent["agent_id"] for agent in client.agents().items], "the agent has registered")
        page.open("agents/broken")
        until(fail_more, "the page shows the pause", 30)
        assert [one["p50_ms"] for one in client.agent("broken")["learned"]["classes"]] == [None]


def test_the_selector_has_tenants_without_settings_and_a_link_keeps_its_tenant(node, client, page):
    with Client(node.url, tenant="acme") as other:
        other.submit(Task("of-acme"))
    client.submit(Task("of-default"))
    page.open("tasks")
    link = page.page.url
    page.page.get_by_label("Tenant").select_option("acme")
    page.see("of-acme")
    page.page.goto(link)
    page.see("of-default")
    assert link.endswith("tenant=default")


def test_an_unknown_prefix_in_a_search_is_an_error(page):
    page.open("tasks")
    box = page.page.locator(".search input")
    box.fill("staus:failed")
    box.press("Enter")
    assert "staus: is not a filter" in box.evaluate("(input) => input.validationMessage")
    box.fill('"staus:failed"')
    box.press("Enter")
    page.page.wait_for_url("**text=staus*")


def test_later_pages_of_the_inbox_and_the_quotas_do_not_claim_to_be_all(node, client, page):
    def approve(ctx, data):
        return ctx.ask("Send?")

    with serving(node, approve):
        tasks = [client.submit(Task("approve")) for _ in range(26)]
        for task in tasks:
            client.wait(task.id, until="input_required")
        page.open("inbox")
        page.page.get_by_role("link", name="Next").click()
        until(lambda: page.page.locator(".inbox > li").count() == 1, "the second page is shown")
        page.page.get_by_role("button", name="Yes").click()
        page.see("This page has no questions. Other pages may have some.")
    for number in range(201):
        client.put_quota(f"quota-{number:03}", concurrency=1)
    page.open("budgets")
    page.page.get_by_role("navigation", name="Pages of quotas").get_by_text("Next").click()
    page.see("quota-200")
