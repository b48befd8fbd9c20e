"""Tests that the frameworks keep their history in a turn's session, against the fake provider."""

import asyncio
import contextlib
import json

import agents
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain_core.messages import messages_from_dict, messages_to_dict, trim_messages
from langgraph.graph import START, MessagesState, StateGraph

import taskquorum
from taskquorum import TaskFailed
from taskquorum.integrations.langchain import DurableMiddleware, durable
from taskquorum.integrations.openai_agents import TaskSession
from taskquorum.integrations.pydantic_ai import SessionHistory, TaskquorumDurability
from taskquorum.testing import MemorySession, TaskEnvironment
from tests.integrations.fake_provider import TEXT, Request
from tests.integrations.programs.langgraph import chat_model
from tests.integrations.test_openai_agents import durable_runs  # noqa: F401 — it is a fixture.
from tests.integrations.wire_formats import Reply

RULE = "Answer briefly."


def weather() -> str:
    """Returns the weather."""
    return "sunny"


def agents_sdk(last, streamed=False):
    assistant = agents.Agent(name="assistant", instructions=RULE, model="gpt-4o", tools=[agents.function_tool(weather)])

    async def run(ctx, text):
        if not streamed:
            return await agents.Runner.run(assistant, text, session=TaskSession(last))
        async for _ in agents.Runner.run_streamed(assistant, text, session=TaskSession(last)).stream_events():
            pass

    return run


def streamed_agents_sdk(last):
    return agents_sdk(last, streamed=True)


def pydantic(last):
    capabilities = [TaskquorumDurability(), SessionHistory(last)]
    assistant = pydantic_ai.Agent("openai-chat:gpt-4o", system_prompt=RULE, tools=[weather], capabilities=capabilities)
    return lambda ctx, text: assistant.run(text)


def langchain(last):
    assistant = create_agent(chat_model(), [weather], system_prompt=RULE, middleware=[DurableMiddleware()])

    async def run(ctx, text):
        earlier = messages_from_dict(await ctx.session.items(last=last, with_changes=True))
        earlier = trim_messages(earlier, max_tokens=len(earlier), token_counter=len, start_on="human")
        messages = (await assistant.ainvoke({"messages": [*earlier, text]}))["messages"]
        ctx.session.append(*messages_to_dict(messages[len(earlier) :]))

    return run


def messages_of(request: Request):
    return request.body.get("messages") or request.body["input"]


def tool_then_text(request: Request) -> Reply:
    if messages_of(request)[-1].get("role") == "user":
        return Reply(tool_calls=[("weather", {})])
    return Reply(TEXT)


@pytest.mark.parametrize("framework", [agents_sdk, streamed_agents_sdk, pydantic, langchain])
@pytest.mark.parametrize(("last", "remembered"), [(None, [0, 1, 2, 3]), (6, [2, 3]), (2, [3])])
def test_each_message_is_stored_once_and_a_window_starts_at_a_question(provider, monkeypatch, framework, last, remembered):
    monkeypatch.setattr(Request, "turn", property(lambda _: len(provider.requests)))  # This makes the calls' ids unique.
    run, session, provider.script = framework(last), MemorySession(), tool_then_text

    async def turn(ctx, numbers):
        for number in numbers:
            await run(ctx, f"question {number}")
        await ctx.sleep(60)

    for numbers in ([0], [1], [2, 3]):
        task = TaskEnvironment(strict_replay=True, session=session)
        task.run(turn, numbers)
        assert (task.attempts, task.warnings) == (2, [])
    assert (len(provider.requests), len(session.items)) == (8, 16)
    sent = json.dumps(provider.requests[-1].body)
    assert [number for number in range(4) for _ in range(sent.count(f"question {number}"))] == remembered
    assert sent.count("sunny") == len(remembered)
    assert sent.count(RULE) == 1 and RULE not in json.dumps(session.items)


def test_a_pydantic_agent_needs_a_session_only_inside_a_task(provider):
    async def task(ctx, text):
        return (await pydantic(None)(ctx, text)).output

    assert asyncio.run(task(None, "Why?")) == TEXT
    with pytest.raises(TaskFailed, match="no_session"):
        TaskEnvironment().run(task, "Why?")


@pytest.mark.parametrize(("ending", "kept"), [("break", ["user-prompt"]), ("error", ["user-prompt", "tool-call", "tool-return"])])
def test_a_pydantic_run_that_ends_early_keeps_its_prompt_and_finished_tool_calls(provider, ending, kept):
    calls, session = iter([lambda: "sunny", lambda: 1 / 0]), MemorySession()
    assistant = pydantic_ai.Agent("openai-chat:gpt-4o", capabilities=[TaskquorumDurability(), SessionHistory()])

    @assistant.tool_plain
    def forecast() -> str:
        return next(calls)()

    async def turn(ctx, _):
        if ending == "error":
            with contextlib.suppress(ZeroDivisionError):
                await assistant.run("Why? [turns=3]")
            return
        async with assistant.run_stream("Why? [turns=1]") as stream:
            async for _ in stream.stream_text(debounce_by=None):
                break

    TaskEnvironment(session=session).run(turn)
    assert [part["part_kind"] for item in session.items for part in item["parts"]] == kept


def test_a_node_of_a_graph_cannot_change_the_session():
    graph = StateGraph(MessagesState).add_node("note", lambda state: taskquorum.current().session.append(1))
    compiled = durable(graph.add_edge(START, "note").compile())
    with pytest.raises(TaskFailed, match="session_in_step"):
        TaskEnvironment(session=MemorySession()).run(lambda ctx, _: compiled.invoke({"messages": []}))
