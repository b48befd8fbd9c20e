"""LangChain agents with `DurableMiddleware`, against the fake provider."""

import asyncio
import threading
from typing import Any

import openai
import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, ModelRetryMiddleware, ToolRetryMiddleware
from langchain.agents.structured_output import ProviderStrategy, ToolStrategy
from langchain.tools import ToolRuntime, tool
from langchain_core.messages import ToolMessage
from langgraph.types import Command
from pydantic import BaseModel

import taskquorum
from taskquorum import Agent, Task, TaskFailed
from taskquorum.integrations.langchain import DurableMiddleware, durable, durable_model
from taskquorum.testing import InputRequired, LocalCluster, TaskEnvironment
from tests.integrations.fake_provider import API_KEY, TEXT, FakeProvider
from tests.integrations.programs.langgraph import chat_model

WAIT_S = 60
CALLS = ["invoke", "stream", "ainvoke", "astream"]


def agent_with(*tools: Any, before: tuple[Any, ...] = (), **options: Any) -> Any:
    return create_agent(chat_model(), tools, middleware=[*before, DurableMiddleware()], **options)


def task_for(agent: Any, call: str = "ainvoke") -> Any:
    """Returns a task function that calls the agent, sleeps so that it is replayed, and returns the texts of all messages."""
    modes = ["messages", "values"]

    def plain(ctx: Any, prompt: str) -> list[str]:
        given = {"messages": [prompt]}
        state = agent.invoke(given) if call == "invoke" else [*agent.stream(given, stream_mode=modes)][-1][1]
        ctx.sleep(3600)
        return [message.text for message in state["messages"]]

    async def awaiting(ctx: Any, prompt: str) -> list[str]:
        given = {"messages": [prompt]}
        if call == "ainvoke":
            state = await agent.ainvoke(given)
        else:
            state = [chunk async for chunk in agent.astream(given, stream_mode=modes)][-1][1]
        await ctx.sleep(3600)
        return [message.text for message in state["messages"]]

    return awaiting if call.startswith("a") else plain


@pytest.mark.parametrize("call", CALLS)
def test_calls_are_recorded_once_and_tools_run_in_parallel(provider: FakeProvider, call: str) -> None:
    both, runs = threading.Barrier(2, timeout=WAIT_S), []

    def weather(turn: int) -> str:
        """Returns the weather."""
        runs.append(both.wait())
        return f"sunny {turn}"

    def traffic(turn: int) -> str:
        """Returns the traffic."""
        runs.append(both.wait())
        return f"slow {turn}"

    task = TaskEnvironment(strict_replay=True)
    texts = task.run(task_for(agent_with(weather, traffic), call), "[turns=3]")
    assert texts[1:] == ["", "sunny 0", "slow 0", "", "sunny 1", "slow 1", TEXT]
    assert (task.attempts, len(provider.requests), len(runs)) == (2, 3, 4)
    assert task.cost == provider.charged
    assert "".join(task.output) == TEXT
    assert (len(task.output) > 1) == call.endswith("stream")
    assert API_KEY not in str(task.journal)


@pytest.mark.parametrize("call", ["invoke", "ainvoke"])
def test_tools_ask_a_person_and_await_a_child(provider: FakeProvider, call: str) -> None:
    def approve() -> str:
        """Asks a person."""
        return str(taskquorum.current().ask("Go?", schema={}))

    def research() -> str:
        """Runs a child task."""
        return str(taskquorum.current().call(Task("research")))

    task = TaskEnvironment(strict_replay=True, children={"research": "found"})
    function = task_for(agent_with(approve, research, before=(ToolRetryMiddleware(max_retries=0),)), call)
    with pytest.raises(InputRequired):
        task.run(function, "Hello")
    task.answer("yes")
    assert task.run(function, "Hello")[2:] == ["yes", "found", TEXT]
    assert (len(provider.requests), len(task.calls)) == (2, 1)


def test_a_crash_at_any_point_gives_the_same_conversation(provider: FakeProvider) -> None:
    async def weather(turn: int) -> str:
        """Returns the weather."""
        return "sunny"

    async def traffic(turn: int) -> str:
        """Returns the traffic."""
        return "slow"

    assert TaskEnvironment(strict_replay=True).run_with_crashes(task_for(agent_with(weather, traffic)), "Hello")[-1] == TEXT


@pytest.mark.parametrize("spender", ["model", "tool"])
def test_middleware_that_swallows_errors_cannot_hide_an_exhausted_budget(provider: FakeProvider, spender: str) -> None:
    async def search() -> str:
        """Costs too much."""
        await taskquorum.current().spend(tokens=1_000_000)
        return "found"

    agent = agent_with(search, before=(ModelRetryMiddleware(max_retries=0), ToolRetryMiddleware(max_retries=0)))
    with pytest.raises(TaskFailed, match="budget_exhausted"):
        TaskEnvironment(budget={"tokens": 10 if spender == "model" else 10_000}).run(task_for(agent), "Hello")
    assert len(provider.requests) == (spender == "tool")


def test_a_bad_request_fails_at_once_and_is_free(provider: FakeProvider) -> None:
    provider.refuse(400)
    task = TaskEnvironment()
    with pytest.raises((openai.BadRequestError, TaskFailed), match="The request is invalid"):
        task.run(task_for(agent_with()), "Hello")
    assert (len(provider.requests), sum(task.cost.values())) == (1, 0)


def test_the_quota_sees_every_request_and_the_budget_is_settled(provider: FakeProvider, cluster: LocalCluster) -> None:
    retries = []

    async def reply(ctx: Any, prompt: str) -> str:
        return str((await agent.ainvoke({"messages": [prompt]}))["messages"][-1].text)

    model = chat_model(http_async_client=openai.DefaultAsyncHttpxClient())

    async def note(request: Any) -> None:
        retries.append(request.headers["x-stainless-retry-count"])

    model.http_async_client.event_hooks["request"].append(note)
    agent = create_agent(model, middleware=[DurableMiddleware(quota="openai")])
    worker = Agent(strict_replay=True)
    worker.add("reply", reply)
    cluster.start_agent(worker)
    cluster.client.put_quota("openai", requests_per_minute=600)
    cluster.client.put_budget("run", {"money": 1_000_000})
    provider.refuse(429, times=2)
    task = cluster.client.submit(Task("reply", "Hello", budget="run", cost_estimate={"money": 1}))
    assert cluster.wait_for(task.id, "completed", timeout_s=WAIT_S).result == TEXT
    assert retries == ["0", "0", "0"]
    assert cluster.client.budget("run")["units"]["money"]["spent"] == provider.charged["money"]


class Forecast(BaseModel):
    city: str


@pytest.mark.parametrize("strategy", [ProviderStrategy, ToolStrategy])
def test_a_replay_gives_structured_output_its_type(provider: FakeProvider, strategy: Any) -> None:
    agent = agent_with(response_format=strategy(Forecast))

    async def forecast(ctx: Any, _: None) -> bool:
        state = await agent.ainvoke({"messages": ["Hello"]})
        await ctx.sleep(3600)
        return bool(state["structured_response"] == Forecast(city="Paris"))

    assert TaskEnvironment(strict_replay=True).run(forecast)
    assert len(provider.requests) == 1


def test_a_replay_keeps_commands_and_artifacts(provider: FakeProvider) -> None:
    @tool(response_format="content_and_artifact")
    def draw() -> tuple[str, bytes]:
        """Draws a picture."""
        return "drawn", b"\x89PNG"

    def note(runtime: ToolRuntime) -> Command[Any]:
        """Updates the state."""
        return Command(update={"messages": [ToolMessage("noted", tool_call_id=runtime.tool_call_id)]})

    agent = agent_with(draw, note)

    async def run(ctx: Any, _: None) -> bool:
        messages = (await agent.ainvoke({"messages": ["Hello"]}))["messages"]
        await ctx.sleep(3600)
        return (messages[2].artifact, messages[3].text) == (b"\x89PNG", "noted")

    assert TaskEnvironment(strict_replay=True).run(run)


def test_human_in_the_loop_middleware_asks_a_question(provider: FakeProvider) -> None:
    def refund() -> str:
        """Pays a refund."""
        return "paid"

    function = task_for(durable(agent_with(refund, before=(HumanInTheLoopMiddleware({"refund": True}),))))
    task = TaskEnvironment(strict_replay=True)
    with pytest.raises(InputRequired, match="refund"):
        task.run(function, "Hello")
    task.answer({"decisions": [{"type": "approve"}]})
    assert task.run(function, "Hello")[2:] == ["paid", TEXT]
    assert len(provider.requests) == 2


def test_a_model_can_be_streamed_and_parsed_directly(provider: FakeProvider) -> None:
    model = durable_model(chat_model())

    def plain(ctx: Any, _: None) -> list[str]:
        text = "".join(chunk.text for chunk in model.stream("Hello"))
        forecast: Any = model.with_structured_output(Forecast).invoke("Hello")
        ctx.sleep(3600)
        return [text, forecast.city]

    async def awaiting(ctx: Any, _: None) -> list[str]:
        text = "".join([chunk.text async for chunk in model.astream("Hello")])
        forecast: Any = await model.with_structured_output(Forecast).ainvoke("Hello")
        await ctx.sleep(3600)
        return [text, forecast.city]

    tasks = [TaskEnvironment(strict_replay=True), TaskEnvironment(strict_replay=True)]
    assert tasks[0].run(plain) == tasks[1].run(awaiting) == [TEXT, "Paris"]
    assert len(provider.requests) == 4
    assert sum(task.cost["money"] for task in tasks) == provider.charged["money"]


def test_outside_a_task_the_agent_works_as_before(provider: FakeProvider) -> None:
    def weather() -> str:
        """Returns the weather."""
        return "sunny"

    agent, model = durable(agent_with(weather)), durable_model(chat_model())
    provider.refuse(429)  # The client's own retry handles this.
    assert agent.invoke({"messages": ["Hello"]})["messages"][-1].text == TEXT
    assert asyncio.run(agent.ainvoke({"messages": ["Hello"]}))["messages"][2].text == "sunny"
    assert model.invoke("Hello").text == "".join(chunk.text for chunk in model.stream("Hello")) == TEXT
