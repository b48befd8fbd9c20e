"""Tests with each adapter that a retry or fork from a model call does not pay again."""

import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain_core.tools import tool as langchain_tool

import taskquorum
from taskquorum.integrations.langchain import DurableMiddleware
from taskquorum.integrations.langgraph import durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from tests.integrations.test_tool_variables import with_agents_sdk, with_langchain, with_runner
from tests.integrations.wire_formats import Reply
from tests.support.replaying import Site

pytestmark = pytest.mark.usefixtures("durable_runs")
paid = []


def pay(order, amount):
    paid.append(amount)


async def refund(order: int, amount: int) -> str:
    """Refunds an order."""
    await taskquorum.current().effect("pay", pay, order, amount)
    return "refunded"


async def with_pydantic_ai(function):
    await pydantic_ai.Agent("openai:gpt-4o", tools=[function], capabilities=[TaskquorumDurability()]).run("Go.")


async def with_durable_graph(function):
    graph = create_agent("openai:gpt-4o", tools=[langchain_tool(function)], middleware=[DurableMiddleware()])
    await durable(graph).ainvoke({"messages": [("user", "Go.")]})


@pytest.fixture
def site(cluster):
    made = Site(cluster, is_strict=True)
    yield made
    made.close()


@pytest.mark.parametrize("run", [with_runner, with_pydantic_ai, with_agents_sdk, with_langchain, with_durable_graph])
@pytest.mark.parametrize("amount", [30, 25])
@pytest.mark.slow_cases
def test_a_fork_and_a_retry_pay_once(site, provider, run, amount):
    async def work(ctx, data):
        await run(refund)

    arguments = {"order": 42, "amount": 30}
    provider.has_unique_call_ids = True
    provider.script = lambda request: (
        Reply("Done.") if "refunded" in str(request.body) else Reply(tool_calls=[("refund", arguments)])
    )
    paid.clear()
    task = site.run(work)
    arguments["amount"] = amount
    fork = site.client.fork(task.id, from_step=first_model_call(site, task))
    assert site.finish(fork["id"], lambda prompt: True).succeeded
    for _ in range(2):
        site.client.retry(task.id, from_step=first_model_call(site, task))
        assert site.finish(task.id, lambda prompt: True).succeeded
    assert (paid, len(site.asked)) == ([30], 3)


def first_model_call(site, task):
    return min(step["number"] for step in site.client.steps(task.id) if "model" in step.get("notes", ()))
