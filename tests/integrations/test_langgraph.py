"""Graphs that keep their checkpoints in a task, and LangGraph's conformance suite for checkpointers."""

import asyncio
import base64
import json
import operator
import threading
import urllib.request
from collections import Counter
from collections.abc import AsyncIterator
from typing import Annotated, Any, Literal, TypedDict

import pytest
from langchain_core.messages import AIMessage, HumanMessage
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint
from langgraph.func import task as graph_task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import Command, interrupt
from pydantic import BaseModel, Field

import taskquorum
from taskquorum import Agent, NotFoundError, Task, TaskFailed
from taskquorum.integrations.langgraph import TaskCheckpointer, durable, durable_model
from taskquorum.testing import Crashed, InputRequired, LocalCluster, TaskEnvironment
from tests.integrations.fake_provider import TEXT, FakeProvider
from tests.integrations.programs import langgraph as tool_loop
from tests.support.waiting import until

WAIT_S = 60
THREAD: Any = {"configurable": {"thread_id": "chat"}}


class State(TypedDict):
    items: Annotated[list[Any], operator.add]


def parallel(**nodes: Any) -> StateGraph[Any]:
    builder = StateGraph(State)
    for name, node in nodes.items():
        builder.add_node(name, node).add_edge(START, name)
    return builder


def loop(node: Any, rounds: int) -> Any:
    return parallel(work=node).add_conditional_edges("work", lambda state: END if len(state["items"]) >= rounds else "work")


def task_for(builder: Any, is_async: bool = True) -> Any:
    graph = durable(builder.compile())

    def plain(ctx: Any, _: None) -> Any:
        state = graph.invoke({"items": []})
        ctx.sleep(3600)
        return state

    async def awaiting(ctx: Any, _: None) -> Any:
        state = await graph.ainvoke({"items": []})
        await ctx.sleep(3600)
        return state

    return awaiting if is_async else plain


def start(cluster: LocalCluster, name: str, function: Any) -> str:
    agent = Agent(id=name, strict_replay=True)
    agent.add(name, function)
    cluster.start_agent(agent)
    return cluster.client.submit(Task(name)).id


def test_all_capabilities_of_the_conformance_suite_pass(cluster: LocalCluster) -> None:
    @checkpointer_test("taskquorum")
    async def checkpointer() -> AsyncIterator[TaskCheckpointer]:
        yield TaskCheckpointer()

    async def suite(ctx: Any, _: None) -> dict[str, Any]:
        results = (await validate(checkpointer)).results
        return {name: [one.passed, one.tests_passed, one.failures] for name, one in results.items()}

    results = cluster.wait_for(start(cluster, "suite", suite), "completed", timeout_s=5 * WAIT_S).result
    assert [failure for _, _, failures in results.values() for failure in failures] == []
    assert [passed for passed, _, _ in results.values()] == [True] * 8
    print(sum(count for _, count, _ in results.values()), "conformance tests passed")


@pytest.mark.parametrize("is_async", [False, True])
def test_a_resumed_graph_skips_finished_nodes_and_keeps_their_steps_apart(is_async: bool) -> None:
    nodes, draws = [], iter(range(100))

    def work(state: State) -> State:
        nodes.append(len(state["items"]))
        ctx = taskquorum.current()
        drawn = ctx.step("draw", lambda: next(draws))  # The same call in every round.
        ctx.step(f"check {len(state['items'])}", int)
        return {"items": [drawn]}

    task, function = TaskEnvironment(strict_replay=True), task_for(loop(work, 4), is_async)
    with pytest.raises(Crashed):
        task.run(function, crash_during="check 2")
    assert task.run(function) == {"items": [0, 1, 2, 3]}
    assert nodes == [0, 1, 2, 2, 3]


def test_a_tool_loop_survives_a_crash_at_any_point(provider: FakeProvider) -> None:
    task = TaskEnvironment(strict_replay=True, answers={"May turn 0 continue?": True})
    assert task.run_with_crashes(tool_loop.run, "Hello") == TEXT
    assert Counter(step["name"] for step in task.steps if step["name"] != "langgraph") == Counter(
        graph=1, model=2, weather=1, traffic=1, approve=1
    )


@pytest.mark.parametrize("is_async", [False, True])
def test_parallel_interrupts_are_open_at_the_same_time(is_async: bool) -> None:
    builder = parallel(
        a=lambda _: {"items": [interrupt("Same?"), interrupt({"then": 1})]}, b=lambda _: {"items": [interrupt("Other?")]}
    )
    task, function = TaskEnvironment(strict_replay=True), task_for(builder, is_async)
    with pytest.raises(InputRequired):
        task.run(function)
    assert sorted(question["prompt"] for question in task.questions) == ["Other?", "Same?"]
    task.answer(None, question="Other?")
    task.answer(False, question="Same?")
    task.answers['{"then": 1}'] = "last"
    assert task.run(function) == {"items": [False, "last", None]}


def test_a_model_call_before_an_interrupt_is_not_repeated(provider: FakeProvider, cluster: LocalCluster) -> None:
    model = durable_model(tool_loop.chat_model())

    class Verdict(BaseModel):
        choice: Literal["yes", "no"]
        note: str | None = Field(None, pattern="^a")

    async def draft(state: State) -> State:
        reply = await model.ainvoke("Write a draft.")
        return {"items": [interrupt(reply.text, response_schema=Verdict).choice]}

    graph = durable(loop(draft, 4).compile())

    async def drafts(ctx: Any, _: None) -> Any:
        return [chunk async for chunk in graph.astream({"items": []}, stream_mode="values")][-1]

    # The first answers reach a new attempt. The later ones reach a function that the agent has kept in memory.
    task_id = start(cluster, "drafts", drafts)
    for choice in ("yes", "no", "no", "yes"):
        [question] = cluster.wait_for(task_id, "input_required", timeout_s=WAIT_S).questions
        with pytest.raises(taskquorum.InvalidError):
            cluster.client.give_input(task_id, {"choice": "maybe"}, question=question["id"])
        cluster.client.give_input(task_id, {"choice": choice}, question=question["id"])
    assert cluster.wait_for(task_id, "completed", timeout_s=WAIT_S).result == {"items": ["yes", "no", "no", "yes"]}
    assert len(provider.requests) == 4


def test_subgraphs_and_the_functional_api_resume() -> None:
    runs = []

    @graph_task
    def count(item: str) -> str:
        runs.append(item)
        return item

    inner = durable(parallel(ask=lambda _: {"items": [interrupt("Inner?")]}).compile())

    @durable
    @entrypoint()
    def workflow(item: str) -> list[Any]:
        return [count(item).result(), inner.invoke({"items": []})["items"], interrupt("Outer?")]

    def run(ctx: Any, _: None) -> Any:
        result = workflow.invoke("once")
        ctx.sleep(3600)
        return result

    assert TaskEnvironment(strict_replay=True, answers={"Inner?": 1, "Outer?": 2}).run(run) == ["once", [1], 2]
    assert runs == ["once"]


def test_each_call_on_a_thread_sees_the_same_state_in_a_replay() -> None:
    graph = durable(parallel(count=lambda state: {"items": [len(state["items"])]}).compile(checkpointer=InMemorySaver()))

    async def chat(ctx: Any, _: None) -> list[Any]:
        first = await graph.ainvoke({"items": ["a"]}, THREAD)
        await graph.aupdate_state(THREAD, {"items": ["edit"]})
        edited = (await graph.aget_state(THREAD)).values
        second = await graph.ainvoke({"items": ["b"]}, THREAD, version="v2")
        await ctx.sleep(3600)
        return [first["items"], edited["items"], second.value["items"]]

    expected = [["a", 1], ["a", 1, "edit"], ["a", 1, "edit", "b", 4]]
    assert TaskEnvironment(strict_replay=True).run_with_crashes(chat) == expected


def test_a_message_object_can_be_passed_to_several_calls() -> None:
    graph = durable(StateGraph(MessagesState).add_node("idle", lambda _: {}).add_edge(START, "idle").compile())

    async def chat(ctx: Any, _: None) -> list[int]:
        given = {"messages": [HumanMessage("Hello")]}
        states = [await graph.ainvoke(given), await graph.ainvoke(given)]
        await ctx.sleep(3600)
        return [len(state["messages"]) for state in states]

    assert TaskEnvironment(strict_replay=True).run(chat) == [1, 1]


def test_a_failed_step_runs_again_but_its_finished_sibling_does_not() -> None:
    runs: Counter[str] = Counter()

    async def flaky() -> str:
        runs["flaky"] += 1
        await asyncio.sleep(0)
        if runs["flaky"] == 1:
            raise ConnectionError("reset")
        return "second"

    async def first(_: State) -> State:
        runs["first"] += 1
        return {"items": ["first"]}

    async def second(_: State) -> State:
        return {"items": [await taskquorum.current().step("flaky", flaky)]}

    task, function = TaskEnvironment(strict_replay=True), task_for(parallel(first=first, second=second))
    with pytest.raises(ConnectionError):
        task.run(function)
    assert task.run(function) == {"items": ["first", "second"]}
    assert runs == {"first": 1, "flaky": 2}


def test_an_error_handler_cannot_hide_a_suspension_or_an_exhausted_budget() -> None:
    async def child(_: State) -> State:
        return {"items": [await taskquorum.current().call(Task("child"))]}

    async def spender(_: State) -> State:
        await taskquorum.current().ask("Go?")
        await taskquorum.current().spend(tokens=100)
        return {"items": ["spent"]}

    def function() -> Any:
        builder = parallel(child=child).add_node("spender", spender, error_handler=lambda _: {"items": ["hidden"]})
        return task_for(builder.add_edge(START, "spender"))

    options: dict[str, Any] = {"strict_replay": True, "answers": {"Go?": True}, "children": {"child": "done"}}
    assert TaskEnvironment(budget={"tokens": 100}, **options).run(function()) == {"items": ["done", "spent"]}
    with pytest.raises(TaskFailed, match="budget_exhausted"):
        TaskEnvironment(budget={"tokens": 10}, **options).run(function())


def test_each_message_is_stored_once_and_a_large_one_becomes_a_blob() -> None:
    def stored(rounds: int, size: int) -> list[Any]:
        def reply(state: MessagesState) -> Any:
            return {"messages": [AIMessage(f"reply {len(state['messages'])} ".ljust(size, "x"))]}

        builder = StateGraph(MessagesState).add_node(reply).add_edge(START, "reply")
        graph = durable(
            builder.add_conditional_edges("reply", lambda s: "reply" if len(s["messages"]) < rounds else END).compile()
        )

        async def run(ctx: Any, _: None) -> int:
            state = await graph.ainvoke({"messages": []})
            await ctx.sleep(3600)
            return sum(len(message.text) for message in state["messages"])

        task = TaskEnvironment(strict_replay=True)
        assert task.run(run) == rounds * size
        return [step["result"] for step in task.steps if step["name"] == "langgraph"]

    short, long = stored(10, 100), stored(40, 100)
    nodes = [node for entry in long for record in entry for node in record["values"].values()]
    assert sum(base64.b64decode(node[2]).count(b"reply 3 ") for node in nodes if node[0] == "value") == 1
    assert len(json.dumps(long)) < 4.2 * len(json.dumps(short))
    assert len(json.dumps(stored(2, 1 << 20), default=repr)) < 20_000


def test_an_attempt_that_lost_its_task_cannot_write_and_retention_deletes_the_checkpoints(cluster: LocalCluster) -> None:
    is_running, may_return, ended = threading.Event(), threading.Event(), threading.Event()

    def late(_: State) -> State:
        is_running.set()
        assert may_return.wait(WAIT_S)
        return {"items": ["late"]}

    graph = durable(parallel(late=late).compile())

    def run(ctx: Any, _: None) -> Any:
        try:
            return graph.invoke({"items": []})
        finally:
            ended.set()

    task_id, client = start(cluster, "fenced", run), cluster.client
    assert is_running.wait(WAIT_S)
    client.cancel(task_id, kill=True)
    cluster.wait_for(task_id, "cancelled", timeout_s=WAIT_S)
    before = [step["number"] for step in client.steps(task_id)]
    assert len(before) > 1
    may_return.set()
    assert ended.wait(WAIT_S)
    assert [step["number"] for step in client.steps(task_id)] == before

    def is_deleted() -> bool:
        try:
            list(client.steps(task_id))
        except NotFoundError:
            return True
        return False

    settings = {"retention": {"tasks_ms": 1_000, "events_ms": 1_000, "tasks_bytes_max": 1 << 30}}
    request = urllib.request.Request(f"{cluster.url}/api/v1/settings", json.dumps(settings).encode(), method="PUT")
    request.add_header("Content-Type", "application/json")
    urllib.request.urlopen(request, timeout=WAIT_S).close()
    until(is_deleted, "retention deletes the task's journal", WAIT_S)


def test_a_static_breakpoint_is_rejected_inside_a_task() -> None:
    graph = durable(parallel(pay=lambda _: {"items": ["paid"]}).compile(interrupt_before=["pay"]))
    with pytest.raises(TaskFailed, match=r"Call interrupt\(\) in the node"):
        TaskEnvironment().run(lambda ctx, _: graph.invoke({"items": []}))


def test_outside_a_task_the_graph_uses_its_own_checkpointer() -> None:
    saver = InMemorySaver()
    graph = durable(parallel(ask=lambda _: {"items": [interrupt("Go?")]}).compile(checkpointer=saver)).with_config(tags=["x"])
    assert graph.invoke({"items": []}, THREAD)["__interrupt__"][0].value == "Go?"
    assert graph.invoke(Command(resume="yes"), THREAD) == {"items": ["yes"]}
    assert saver.get(THREAD) is not None
