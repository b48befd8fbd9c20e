"""Tests the state of frameworks that a skipped step would have changed: sessions, contexts, usage, outputs and threads."""

import asyncio
import contextlib
import operator
import uuid
from dataclasses import dataclass
from typing import Annotated, TypedDict

import agents
import anthropic
import openai
import pydantic_ai
import pytest
from langchain.agents import AgentState, create_agent
from langchain.tools import ToolRuntime
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_config
from langgraph.graph import START, StateGraph
from langgraph.types import interrupt

import taskquorum
from taskquorum import TaskFailed
from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations.langchain import DurableMiddleware
from taskquorum.integrations.langgraph import durable
from taskquorum.integrations.models import calls
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import InputRequired, TaskEnvironment
from tests.integrations.replays import in_both_runs


@dataclass
class Cart:
    items: list[str]


def guide(*tools):
    return agents.Agent("guide", model=agents.OpenAIResponsesModel("gpt-4o", openai.AsyncOpenAI()), tools=list(tools))


class Compacting(agents.SQLiteSession):
    async def run_compaction(self, args=None):
        await self.clear_session()
        await self.add_items([{"role": "user", "content": str(uuid.uuid4())}])


@pytest.mark.parametrize(("kind", "sent"), [("memory", [1, 3, 5]), ("file", [1, 3, 5]), ("compacting", [1, 2, 2])])
def test_a_conversation_survives_waits(provider, durable_runs, tmp_path, kind, sent):
    async def chat(ctx):
        path = tmp_path / "chat" if kind == "file" else ":memory:"
        session = (Compacting if kind == "compacting" else agents.SQLiteSession)("chat", path)
        try:
            for _ in range(3):
                await ctx.sleep(60)
                await agents.Runner.run(guide(), "Why?", session=session)
            return await session.get_items()
        finally:
            session.close()

    in_both_runs(chat)
    assert [len(one.body["input"]) for one in provider.requests] == sent


def test_an_approved_tool_sees_the_context_that_another_has_changed(provider, durable_runs):
    bought = []

    @agents.function_tool
    def add(run: agents.RunContextWrapper[Cart]) -> None:
        run.context.items.append("tea")

    @agents.function_tool(needs_approval=True)
    def approve(run: agents.RunContextWrapper[Cart]) -> None:
        bought.append(list(run.context.items))

    async def shop(ctx):
        await agents.Runner.run(guide(add, approve), "Buy. [turns=3]", context=(cart := Cart([])))
        return cart.items

    assert [in_both_runs(shop, TaskEnvironment(strict_replay=True, answers={"approve approve": True}))] == bought == [["tea"] * 2]


def test_parallel_delegates_keep_their_usage_and_their_changes_to_deps():
    inner, outer = (pydantic_ai.Agent("test", name=name, capabilities=[TaskquorumDurability()]) for name in ("inner", "outer"))

    async def delegate(run: pydantic_ai.RunContext) -> str:
        run.deps.items.append(run.tool_name)
        return (await inner.run("Go.", usage=run.usage)).output

    outer.tool(name="a")(delegate)
    outer.tool(name="b")(delegate)

    async def job(ctx=None):
        result = await outer.run("Go.", deps=(cart := Cart([])))
        return result.usage, sorted(cart.items)

    usage, items = in_both_runs(job)
    assert (usage.requests, usage.tool_calls, items) == (4, 2, ["a", "b"])


@pytest.mark.parametrize("mode", [pydantic_ai.ToolOutput, pydantic_ai.TextOutput])
@pytest.mark.parametrize("value", ["a", {(1, 2): 1 << 70}, Cart(["tea"])])
def test_an_output_function_is_not_called_again(mode, value):
    made = []

    def open_ticket(title: str):
        made.append(title)
        if len(made) == 1:
            raise pydantic_ai.ModelRetry("Try again.")
        return value

    agent = pydantic_ai.Agent("test", output_type=mode(open_ticket), capabilities=[TaskquorumDurability()])

    async def job(ctx):
        return (await agent.run("Go.")).output

    assert in_both_runs(job) == value and len(made) == 2


def runner(client, tool, **options):
    asked = {"model": "claude-haiku-4-5", "max_tokens": 99, "messages": [{"role": "user", "content": "Go."}]}
    return for_anthropic.durable(client).beta.messages.tool_runner(**asked, tools=[tool], **options)


@pytest.mark.parametrize("stream", [False, True])
def test_a_runners_tool_is_called_once_and_keeps_its_captured_variables(provider, stream):
    def blocking(ctx):
        sent = []
        tool = anthropic.beta_tool(lambda: str(sent.append(uuid.uuid4())), name="send")
        runner(anthropic.Anthropic(), tool, stream=stream).until_done()
        return sent

    async def awaiting(ctx):
        sent = []

        async def send() -> str:
            sent.append(uuid.uuid4())
            raise ValueError(sent)

        await runner(anthropic.AsyncAnthropic(), anthropic.beta_async_tool(send), stream=stream).until_done()
        return sent

    assert len(in_both_runs(blocking)) == len(in_both_runs(awaiting)) == 1 and len(provider.requests) == 4


def test_a_runners_tool_can_fail_the_task(provider):
    @anthropic.beta_tool
    def send() -> str:
        raise TaskFailed("refused", retryable=False)

    with pytest.raises(TaskFailed, match="refused"):
        TaskEnvironment().run(lambda ctx, _: runner(anthropic.Anthropic(), send).until_done())
    assert len(provider.requests) == 1


def test_a_task_from_an_earlier_release_does_not_repeat_the_effect_in_its_tool(provider, monkeypatch):
    sent, task, settle = [], TaskEnvironment(strict_replay=True), calls._Work._settle

    @anthropic.beta_tool
    def send() -> str:
        return str(taskquorum.current().effect("mail", sent.append, 1, match=None))

    def job(ctx, _):
        runner(anthropic.Anthropic(), send).until_done()
        return ctx.ask("Done?")

    with monkeypatch.context() as old, pytest.raises(InputRequired):
        old.setattr(
            calls._Work, "_settle", lambda *given: {name: one for name, one in settle(*given).items() if name != "format"}
        )
        old.setattr("taskquorum.integrations.anthropic.tool_runner._is_recorded", lambda *_: False)
        task.run(job)
    task.answer(True)
    assert task.run(job) is True and sent == [1] and not task.warnings


class State(TypedDict):
    said: Annotated[list, operator.add]


def graph_of(node, **options):
    return durable(StateGraph(State).add_node("node", node).add_edge(START, "node").compile(**options))


@pytest.mark.parametrize("seeded", [[], ["seed"]])
def test_a_graph_resumes_under_a_random_thread_id(seeded):
    graph, task = graph_of(lambda _: {"said": [interrupt("Well?")]}), TaskEnvironment(strict_replay=True)

    def job(ctx, _):
        config = {"configurable": {"thread_id": uuid.uuid4()}}
        if seeded:
            graph.update_state(config, {"said": seeded}, "node")
        for word in "ab":
            graph.invoke({"said": [word]}, config)
        return graph.get_state(config).values["said"]

    for answer in (1, 2):
        with pytest.raises(InputRequired):
            task.run(job)
        task.answer(answer)
    assert task.run(job) == [*seeded, "a", 1, "b", 2] and not task.warnings


def test_a_graph_warns_about_a_changed_context_and_an_unseen_thread():
    graph, task = (
        graph_of(lambda _, runtime: runtime.context.items.append("tea"), checkpointer=InMemorySaver()),
        TaskEnvironment(),
    )

    def job(*_):
        graph.invoke({"said": []}, {"configurable": {"thread_id": "1"}}, context=Cart([]))

    job()
    task.run(job)
    thread, context = (one["message"] for one in task.warnings)
    assert "InMemorySaver" in thread and "context" in context


def test_a_tool_keeps_its_direct_writes_and_its_change_to_the_context(provider):
    class Files(AgentState):
        files: Annotated[list, operator.add]

    def write(runtime: ToolRuntime) -> str:
        """Writes a file."""
        get_config()["configurable"]["__pregel_send"]([("files", ["a.md"])])
        runtime.context.items.append("tea")
        return "written"

    agent = create_agent("openai:gpt-4o", [write], state_schema=Files, middleware=[DurableMiddleware()])

    def job(ctx):
        return agent.invoke({"messages": ["Go."]}, context=(cart := Cart([])))["files"], cart.items

    assert in_both_runs(job) == (["a.md"], ["tea"])


def test_parallel_runs_fill_their_session_again(provider, durable_runs):
    async def chat(ctx):
        with contextlib.closing(agents.SQLiteSession("chat")) as session:
            await asyncio.gather(*(agents.Runner.run(guide(), prompt, session=session) for prompt in "ab"))
            return await session.get_items()

    assert len(in_both_runs(chat)) == 4


def test_a_replay_does_not_bring_back_a_deleted_conversation(provider, durable_runs, tmp_path):
    async def chat(ctx, _):
        with contextlib.closing(agents.SQLiteSession("chat", tmp_path / "chat")) as session:
            await agents.Runner.run(guide(), "A secret.", session=session)
            await ctx.step("forget", session.clear_session)
            await ctx.sleep(60)
            return await session.get_items()

    assert TaskEnvironment(strict_replay=True).run(chat) == []
