"""Tests on a real node the limits that a chat product with many customers meets."""

import pytest

from taskquorum import Client, Task
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster


def requests_in_inbox(client):
    pages = [client.inbox()]
    while pages[-1]["next_cursor"] and len(pages) < 5:
        pages.append(client.inbox(cursor=pages[-1]["next_cursor"]))
    return [budget["id"] for page in pages for budget in page["budget_requests"]]


def test_the_inbox_lists_every_request_until_a_higher_limit_closes_them(site):
    names = [f"plan/é{number:04}" for number in range(1_200)]
    with Client(site.cluster.url, tenant="many") as client:
        client.put_budget("plan", each={"tokens": 1}, when_exhausted="ask")
        client.submit_many([Task("unserved", budget=name, cost_estimate={"tokens": 5}) for name in names])
        until(lambda: requests_in_inbox(client) == names, "all customers ask")
        assert requests_in_inbox(site.client) == []
        client.put_budget("plan", each={"tokens": 5}, when_exhausted="ask")
        assert client.budget(names[-1])["units"]["tokens"]["limit"] == 5
        assert requests_in_inbox(client) == []
        until(lambda: client.budget(names[-1])["units"]["tokens"]["reserved"] == 5, "the last task is admitted")


@pytest.mark.parametrize("remedy", ["raise", "delete"])
def test_a_turn_waits_while_the_sessions_are_too_large(site, remedy):
    async def large(ctx, data):
        ctx.session.append("x" * 5_000)

    async def small(ctx, data):
        return "done"

    with Client(site.cluster.url, tenant=remedy) as client:
        client.put_document("tenants", remedy, {"max_bytes": 1_000})
        first, second = client.submit_many([site.task(large, session="a"), site.task(small, session="b")])
        site.serve(large)
        assert client.wait(first.id, timeout_s=TIMEOUT_S).succeeded
        site.serve(small)
        until(lambda: "twice its max_bytes" in client.explain(second.id)["why"], "the turn is held back")
        if remedy == "raise":
            client.put_document("tenants", remedy, {"max_bytes": 10_000})
        else:
            client.delete_session("a")
        assert client.wait(second.id, timeout_s=TIMEOUT_S).result == "done"
