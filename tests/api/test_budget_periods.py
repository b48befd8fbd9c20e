"""Budgets that renew or are reset, on a real node."""

import asyncio
from datetime import datetime

import pytest

from taskquorum_server.features.budgets import renewals
from taskquorum_server.features.budgets.renewals import Renewals, period_end_us

from .real_node import real_node


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("period", "zone", "now", "end"),
    [
        ("day", "Europe/Berlin", "2026-03-28T23:00Z", "2026-03-29T22:00Z"),
        ("day", "America/Sao_Paulo", "2018-11-03T12:00Z", "2018-11-04T03:00Z"),  # This day had no midnight.
        ("week", "UTC", "2026-12-28T00:00Z", "2027-01-04T00:00Z"),
        ("month", "Asia/Kolkata", "2028-01-31T19:00Z", "2028-02-29T18:30Z"),
    ],
)
def test_a_period_ends_at_local_midnight(period, zone, now, end):
    assert period_end_us(period, zone, seconds(now)) == seconds(end) * 1e6


@pytest.mark.parametrize("is_manual", [False, True])
async def test_spending_returns_to_zero_once(tmp_path, is_manual):
    async with real_node(tmp_path) as node:
        await node.join()
        due = (await node.ok("PUT", "/budgets/b", {"limits": {"tokens": 50}, "period": "day"}))["renews_at"]
        task = await node.submit(budget="b", cost_estimate={"tokens": 5})
        await node.ok("POST", f"/tasks/{task}/complete", {**await node.assign(task), "cost": {"tokens": 40}})
        await node.submit(budget="b", cost_estimate={"tokens": 7})
        if is_manual:
            await node.ok("POST", "/budgets/b/reset")
        for _ in range(0 if is_manual else 2):  # As an old and a new leader would.
            Renewals(node.api.node, asyncio.get_running_loop(), lambda: seconds(due)).check()
        async with asyncio.timeout(20):
            while "previous_spent" not in (budget := await node.ok("GET", "/budgets/b")):
                await asyncio.sleep(0.01)
        assert budget["previous_spent"] == {"tokens": 40}
        assert budget["units"]["tokens"] == {"limit": 50, "reserved": 7, "spent": 0, "left": 43}
        assert seconds(budget["renews_at"]) - seconds(due) == (0 if is_manual else 86_400)


async def test_budgets_renew_in_portions(tmp_path, monkeypatch):
    monkeypatch.setattr(renewals, "RENEWED_MAX", 2)
    async with real_node(tmp_path) as node:
        for name in "abcde":
            due = (await node.ok("PUT", f"/budgets/{name}", {"limits": {"tokens": 50}, "period": "day"}))["renews_at"]
        Renewals(node.api.node, asyncio.get_running_loop(), lambda: seconds(due)).check()
        async with asyncio.timeout(20):
            while "previous_spent" not in await node.ok("GET", "/budgets/e"):
                await asyncio.sleep(0.01)
        assert [budget["version"] for budget in (await node.ok("GET", "/budgets"))["items"]] == [2] * 5
