"""Steps and tool calls that share a node each get their own answers, subgraph checkpoints and `@task` results."""

import asyncio
import time
from collections import Counter

import pytest
from langchain_core.messages import AIMessage
from langchain_core.runnables import RunnableConfig
from langgraph.func import task as graph_task
from langgraph.types import interrupt

import taskquorum
from taskquorum import TaskFailed
from taskquorum.integrations.langgraph import DurableToolNode, scratchpads
from taskquorum.testing import Crashed, InputRequired, TaskEnvironment
from tests.integrations.test_langgraph import loop, parallel, task_for

plain_and_async = pytest.mark.parametrize("is_async", [False, True], ids=["plain", "async"])


def calling(tool, items, is_async=False):
    """Returns a node that calls the tool once for each item, all in one turn."""
    tools = DurableToolNode([tool])
    calls = [{"name": tool.__name__, "args": {"item": item}, "id": f"call-{at}"} for at, item in enumerate(items)]

    def plain(_):
        return {"items": [message.text for message in tools.invoke([AIMessage("", tool_calls=calls)])]}

    async def awaiting(_):
        return {"items": [message.text for message in await tools.ainvoke([AIMessage("", tool_calls=calls)])]}

    return awaiting if is_async else plain


def finish(function, answer):
    """Answers each question in a new attempt, and returns the graph's items and the prompts."""
    task, asked = TaskEnvironment(strict_replay=True), []
    for _ in range(12):
        try:
            return task.run(function)["items"], sorted(asked)
        except InputRequired:
            asked.append(task.questions[0]["prompt"])
            task.answer(answer(asked[-1]), question=task.questions[0]["id"])
    pytest.fail(f"the task keeps asking: {asked}")


@plain_and_async
@pytest.mark.parametrize("slow", ["5", "9000"])
def test_a_refusal_and_an_approval_reach_their_own_tool_calls(slow, is_async):
    paid = []

    def pay(item: str):
        """Pays."""
        time.sleep(0.05 * (item == slow))
        if not (interrupt(f"Pay {item}?") and interrupt(f"Really {item}?")):
            return "refused"
        paid.append(item)
        return "paid"

    answers = {"Pay 5?": True, "Pay 70?": True, "Pay 9000?": False, "Really 5?": True, "Really 70?": None}
    function = task_for(parallel(tools=calling(pay, ["5", "9000", "70"], is_async)), is_async)
    assert finish(function, answers.get) == (["paid", "refused", "refused"], list(answers))
    assert paid == ["5"]


def test_identical_tool_calls_are_approved_separately():
    def pay(item: str):
        """Pays."""
        return interrupt("Pay?")

    answers = iter(["yes", "no"])
    assert finish(task_for(parallel(tools=calling(pay, ["5", "5"]))), lambda _: next(answers))[0] == ["yes", "no"]


@pytest.mark.slow
def test_a_node_and_its_tool_calls_keep_their_own_answers_through_any_crash():
    def confirm(item: str):
        """Asks."""
        return interrupt(item)

    def node(state):
        return {"items": [interrupt("a"), *calling(confirm, ["b", "c"])(state)["items"], interrupt("d")]}

    task = TaskEnvironment(strict_replay=True, answers={name: name.upper() for name in "abcd"})
    assert task.run_with_crashes(task_for(parallel(node=node), False)) == {"items": list("ABCD")}


@plain_and_async
@pytest.mark.parametrize("ask", [interrupt, lambda prompt: taskquorum.current().ask(prompt, schema={})], ids=["interrupt", "ask"])
def test_each_tool_call_resumes_its_own_subgraph(ask, is_async):
    searched = []

    def write(state):
        [topic] = state["items"]
        return {"items": [topic if topic == "bees" else ask(topic)]}

    builder = parallel(search=lambda state: searched.extend(state["items"])).add_node(write).add_edge("search", "write")
    researcher = builder.compile()

    def research(item: str, config: RunnableConfig):
        """Runs a sub-agent."""
        time.sleep(0.05 * (item != "bees"))
        return researcher.invoke({"items": [item]}, config)["items"][-1]

    function = task_for(parallel(tools=calling(research, ["bees", "wasps", "ants"], is_async)), is_async)
    assert finish(function, str.upper) == (["bees", "WASPS", "ANTS"], ["ants", "wasps"])
    assert sorted(searched) == ["ants", "bees", "wasps"]


@pytest.mark.parametrize("through", ["subgraph", "task"])
def test_a_recorded_step_keeps_its_place_among_the_calls_of_a_node(through):
    subgraph, upper = parallel(up=lambda state: {"items": [state["items"][0].upper()]}).compile(), graph_task(lambda x: x.upper())

    def work(item):
        return subgraph.invoke({"items": [item]})["items"][-1] if through == "subgraph" else upper(item).result()

    def node(_):
        step = taskquorum.current().step
        return {"items": [work("a"), step("first", work, "b"), work("c"), step("second", work, "d"), work("e")]}

    task, function = TaskEnvironment(strict_replay=True), task_for(parallel(node=node), False)
    with pytest.raises(Crashed):
        task.run(function, crash_during="second")
    assert task.run(function) == {"items": list("ABCDE")}


def test_unfinished_steps_with_one_name_may_start_again_in_another_order():
    order, runs = ["a", "b"], Counter()
    subgraph = parallel(up=lambda state: runs.update(state["items"]) or {"items": [state["items"][0].upper()]}).compile()

    async def node(_):
        both = asyncio.Barrier(2)

        async def work(item):
            state = await subgraph.ainvoke({"items": [item]})
            await both.wait()
            return state["items"][-1]

        return {"items": await asyncio.gather(*(taskquorum.current().step("work", work, item, match=item) for item in order))}

    task, function = TaskEnvironment(strict_replay=True), task_for(parallel(node=node))
    with pytest.raises(Crashed):
        task.run(function, crash_during="work")
    order.reverse()
    assert task.run(function) == {"items": ["B", "A"]}
    assert runs == {"a": 1, "b": 1}


def test_a_subgraph_with_its_own_memory_keeps_it_between_tool_calls():
    expert = parallel(idle=lambda _: {}).compile(checkpointer=True)

    def consult(item: str):
        """Continues the conversation with a sub-agent."""
        return "".join(expert.invoke({"items": [item]})["items"])

    function = task_for(loop(calling(consult, ["x"]), 3))
    assert TaskEnvironment(strict_replay=True).run(function) == {"items": ["x", "xx", "xxx"]}


@pytest.mark.parametrize("in_subgraph", [False, True])
def test_an_interrupt_inside_an_ordinary_step_is_rejected(in_subgraph):
    def ask(_):
        return {"items": [interrupt("Go?")]}

    work = parallel(ask=ask).compile().invoke if in_subgraph else ask
    function = task_for(parallel(node=lambda state: taskquorum.current().step("work", work, state)))
    with pytest.raises(TaskFailed, match="error_not_recorded" if in_subgraph else r"interrupt_in_step.*ctx\.ask"):
        TaskEnvironment(answers={"Go?": True}).run(function)


def test_no_step_runs_if_langgraph_has_renamed_its_scratchpad(monkeypatch):
    monkeypatch.setattr(scratchpads, "_SCRATCHPAD", "another name")
    runs = []
    function = task_for(parallel(node=lambda _: taskquorum.current().step("work", runs.append, 1)))
    with pytest.raises(TaskFailed, match="langgraph_unsupported"):
        TaskEnvironment().run(function)
    assert runs == []
