"""Tests that the tools of each framework can change variables and wait while they run as steps, and can opt out of recording."""

import contextvars
import sys

import agents
import anthropic
import openai
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain_core.tools import tool as langchain_tool

import taskquorum
from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations import tool_steps
from taskquorum.integrations.langchain import DurableMiddleware
from taskquorum.integrations.openai_agents import make_runs_durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import InputRequired, TaskEnvironment
from tests.integrations.replays import in_both_runs

pytestmark = pytest.mark.usefixtures("provider", "durable_runs")

cart = contextvars.ContextVar("cart")
orders = {}


async def with_runner(function, **options):
    asked = {"model": "claude-haiku-4-5", "max_tokens": 99, "messages": [{"role": "user", "content": "Go."}]}
    client = for_anthropic.durable(anthropic.AsyncAnthropic(), **options)
    await client.beta.messages.tool_runner(**asked, tools=[anthropic.beta_async_tool(function)]).until_done()


async def with_pydantic_tool(function, **options):
    await pydantic_ai.Agent("test", tools=[function], capabilities=[TaskquorumDurability(**options)]).run("Go.")


async def with_output_function(function, **options):
    await pydantic_ai.Agent("test", output_type=[function], capabilities=[TaskquorumDurability(**options)]).run("Go.")


async def with_agents_sdk(function, **options):
    make_runs_durable(**options)
    model = agents.OpenAIResponsesModel("gpt-4o", openai.AsyncOpenAI())
    await agents.Runner.run(agents.Agent("guide", model=model, tools=[agents.function_tool(function)]), "Go.")


async def with_langchain(function, **options):
    agent = create_agent("openai:gpt-4o", tools=[langchain_tool(function)], middleware=[DurableMiddleware(**options)])
    await agent.ainvoke({"messages": [("user", "Go.")]})


frameworks = pytest.mark.parametrize(
    "run", [with_runner, with_pydantic_tool, with_output_function, with_agents_sdk, with_langchain]
)


def items():
    return cart.get()


async def add_tea() -> str:
    """Adds tea to the cart."""
    items().append("tea")
    return "added"


async def order_tea() -> str:
    """Orders tea."""
    orders.setdefault("mine", []).append("tea")
    return "ordered"


async def wait() -> str:
    """Waits for the delivery."""
    async with taskquorum.current().timeout(7200):
        await taskquorum.current().sleep(3600)
    return await add_tea()


@frameworks
@pytest.mark.parametrize("tool", [add_tea, wait])
def test_a_change_to_a_context_variable_survives_a_replay(run, tool):
    async def work(ctx):
        cart.set([])
        await run(tool)
        return list(cart.get())

    assert in_both_runs(work) == ["tea"]


def test_a_runners_tool_can_set_a_context_variable():
    async def replace() -> str:
        cart.set(["coffee"])
        return "replaced"

    async def work(ctx):
        await with_runner(replace)
        return cart.get(None)

    assert in_both_runs(work) == ["coffee"]


@frameworks
@pytest.mark.parametrize("between", ["nothing", "reset", "another process"])
def test_a_replay_that_lacks_a_change_to_a_module_variable_warns(run, between, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "orders", {})

    async def job(ctx, data):
        await run(order_tea)
        await ctx.ask("Order?")

    with pytest.raises(InputRequired):
        (task := TaskEnvironment(fail_on_warnings=True)).run(job)
    if between != "nothing":
        orders["mine"] = [] if between == "reset" else ["coffee"]
        monkeypatch.setattr(tool_steps, "_IMPORT", tool_steps._IMPORT if between == "reset" else "other")
    task.answer(True)
    task.run(job)
    assert [one["code"] for one in task.warnings if "orders" in one["message"]] == ["change_lost"] * (between != "nothing")


@frameworks
def test_an_unrecorded_tool_runs_in_every_replay(run):
    async def work(ctx):
        orders.clear()
        await run(order_tea, unrecorded_tools=[order_tea])
        return dict(orders)

    assert in_both_runs(work) == {"mine": ["tea"]}
