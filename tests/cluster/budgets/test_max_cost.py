"""Tests `max_cost`, amounts of money and the total cost of a run on real nodes."""

import asyncio
import uuid

import pytest

from taskquorum import AsyncClient, Client, Dag, InvalidError, Task
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


async def test_a_run_and_its_children_share_one_limit_beneath_a_named_budget(shared: Cluster) -> None:
    """Three children cost 0.20 USD each and have no `cost_estimate`. The third runs only after the limit is raised."""
    budget, paid, units = uuid.uuid4().hex, [], set()

    async def pay(number):
        paid.append(number)

    async def child(ctx, number):
        units.update(ctx.budget_units)
        await ctx.step("pay", pay, number, estimate={"money": "0.20 USD"})

    async def parent(ctx, data):
        for number in range(3):
            await ctx.call(sibling(ctx, "child", number))

    async with fleet_of(shared, parent, child) as fleet:
        client = fleet.client
        await client.put_budget(budget, {"money": "5 USD", "tokens": 10})
        task = await fleet.run("parent", budget=budget, max_cost="0.50 USD")
        assert task.status == "failed" and task.error is not None
        assert f"the max_cost of task {task.id} has 0.10 USD left" in task.error["message"]
        assert (paid, units, task["max_cost"]) == ([0, 1], {"money", "tokens"}, {"money": 500_000})
        assert not [item for item in (await client.documents("budgets")).items if task.id in item["id"]]

        await client.retry(task.id, max_cost="0.60 USD")
        assert (await client.wait(task.id, timeout_s=60)).succeeded
        cost = await client.cost(task.id)
        assert (paid, cost["total"], cost["own"], cost["currency"]) == ([0, 1, 2], {"money": 600_000}, {}, "USD")
        assert cost["max_cost"] == {"money": {"limit": 600_000, "reserved": 0, "spent": 600_000, "left": 0}}
        assert (await client.budget(budget))["units"]["money"]["left"] == 4_400_000


async def test_tasks_without_estimates_stop_starting_once_the_limit_is_exceeded(shared: Cluster) -> None:
    async def work(ctx, data):
        ctx.add_cost(money="0.30 USD")

    async with fleet_of(shared, work, slots=1) as fleet:
        graph = await fleet.client.submit(Dag([fleet.task("work") for _ in range(6)], max_cost=500_000), wait=True, timeout_s=60)
        assert graph.error is not None and graph.error["cause"]["code"] == "budget_exhausted"
        assert (await fleet.client.cost(graph.id))["total"] == {"money": 600_000}


async def test_the_total_cost_includes_failed_attempts(shared: Cluster) -> None:
    async def flaky(ctx, data):
        ctx.add_cost(tokens=10)
        if ctx.attempt < 3:
            raise ConnectionError("try again")

    async with fleet_of(shared, flaky) as fleet:
        task = await fleet.run("flaky")
        assert (task["cost"], (await fleet.client.cost(task.id))["total"]) == ({"tokens": 10}, {"tokens": 30})


async def test_retry_changes_only_a_limit_that_the_task_has(shared: Cluster) -> None:
    budget = uuid.uuid4().hex
    async with AsyncClient(shared.servers) as client, asyncio.timeout(60):
        await client.put_budget(budget, {"money": 1})
        task = await client.submit(Task("too-expensive", budget=budget, cost_estimate={"money": 2}), wait=True)
        with pytest.raises(InvalidError, match="was not submitted with a max_cost for 'money'"):
            await client.retry(task.id, max_cost="1 USD")
        assert (await client.budget(budget))["units"]["money"]["limit"] == 1


def test_templates_and_schedules_use_the_currency_of_the_cluster() -> None:
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        assert client.put_document("settings", "", {"currency": "EUR"})["currency"] == "EUR"
        with pytest.raises(InvalidError, match="counts money in EUR and does not convert") as refused:
            client.submit(Dag([Task("a"), Task("b", cost_estimate={"money": "1 USD"})]))
        assert refused.value.field == "/tasks/1/cost_estimate/money"
        assert client.put_budget("team", {"money": "2.50 EUR"})["currency"] == "EUR"

        graph = {"max_cost": {"$param": "limit"}, "tasks": [{"task_type": "part"}]}
        client.put_document("templates", "report", {"parameters": {"limit": {"type": "string"}}, "graph": graph})
        decompose = {"strategy": "template", "args": {"template": "report", "args": {"limit": "0.25 EUR"}}}
        body = {"task_type": "report", "decompose": decompose}
        task_id = cluster.leader().call("POST", "/tasks/distributed?strict=false", body).body["id"]
        assert client.get(task_id)["max_cost"] == {"money": 250_000}

        client.put_document("schedules", "often", {"every_ms": 100, "task": {"task_type": "tick", "max_cost": "1 EUR"}})
        fired = until(lambda: client.document("schedules", "often")["last_task_id"], "the schedule submits a task")
        assert client.cost(fired)["currency"] == "EUR"
        assert client.get(fired)["max_cost"] == {"money": 1_000_000}


def test_settings_without_a_currency_keep_it():
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        other, euro = {"retention": {"tasks_max": 9}}, {"currency": "EUR"}
        bodies = [other, euro, other, {"currency": "USD"}, euro, {}]
        found = [client.put_document("settings", "", body)["currency"] for body in bodies]
    assert found == ["USD", "EUR", "EUR", "USD", "EUR", "EUR"]
