"""Tests runs of the OpenAI Agents SDK inside tasks, with the real OpenAI client against the fake provider."""

import asyncio
import contextlib
import runpy
import ssl
import threading
import time
from collections import Counter
from pathlib import Path

import httpx2
import pytest
from agents import (
    Agent,
    GuardrailFunctionOutput,
    LocalShellTool,
    ModelBehaviorError,
    OpenAIChatCompletionsModel,
    OpenAIResponsesModel,
    RunConfig,
    Runner,
    RunResultStreaming,
    SQLiteSession,
    ToolOutputText,
    UserError,
    function_tool,
    input_guardrail,
    set_tracing_disabled,
)
from agents.run import get_default_agent_runner, set_default_agent_runner
from openai import AsyncOpenAI, BadRequestError
from openai.types.responses import ResponseErrorEvent
from pydantic import BaseModel

import taskquorum
from taskquorum import Task, TaskFailed
from taskquorum.integrations.openai_agents import make_runs_durable
from taskquorum.testing import InputRequired, TaskEnvironment
from tests.integrations.fake_provider import TEXT
from tests.support.replaying import Site

MODEL = "gpt-4o"
both_kinds = pytest.mark.parametrize("streamed", [False, True])


class Forecast(BaseModel):
    city: str


@pytest.fixture(autouse=True)
def durable_runs(monkeypatch):
    set_tracing_disabled(True)
    # The SDK shares one connection pool in a process, but each test has event loops of its own.
    monkeypatch.setattr("agents.models.openai_provider.shared_http_client", lambda: None)
    before = get_default_agent_runner()
    make_runs_durable()
    yield
    set_default_agent_runner(before)


def environment(**options) -> TaskEnvironment:
    return TaskEnvironment(strict_replay=True, **options)


def run_then_replay(agent: Agent, prompt: str = "Why?", streamed: bool = False, **options):
    async def function(ctx, _):
        if streamed:
            result = Runner.run_streamed(agent, prompt, **options)
            events = [event.data async for event in result.stream_events() if event.type == "raw_response_event"]
            assert "".join(one.delta for one in events if one.type == "response.output_text.delta") == result.final_output
            assert isinstance(result, RunResultStreaming)
        else:
            result = await Runner.run(agent, prompt, **options)
        await ctx.sleep(60)
        return result.final_output

    return function


def tool_outputs(provider) -> list:
    return [one["output"] for one in provider.requests[-1].body["input"] if "output" in one]


@both_kinds
@pytest.mark.parametrize("api", ["responses", "chat"])
def test_a_replay_repeats_no_call_and_the_cost_is_what_the_provider_charged(provider, api, streamed):
    calls, meeting = Counter(), asyncio.Barrier(2)

    async def meet(name: str, turn: int) -> str:
        calls[name, turn] += 1
        await asyncio.wait_for(meeting.wait(), 30)  # This passes only if the tools run in parallel.
        return name

    @function_tool(failure_error_function=None)
    async def weather(turn: int) -> str:
        return await meet("weather", turn)

    @function_tool(failure_error_function=None)
    async def tides(turn: int) -> str:
        return await meet("tides", turn)

    model = MODEL if api == "responses" else OpenAIChatCompletionsModel(MODEL, AsyncOpenAI())
    agent = Agent("guide", instructions=lambda context, agent: f"The time is {time.time()}.", model=model, tools=[weather, tides])
    task = environment()
    assert task.run(run_then_replay(agent, "Why? [turns=3]", streamed)) == TEXT
    assert task.attempts == 2 and len(provider.requests) == 3
    assert list(calls.values()) == [1] * 4
    assert task.cost == provider.charged
    assert "".join(task.output) == TEXT and (len(task.output) > 1) == streamed


def test_outside_a_task_the_runner_works_as_before(provider):
    agent = Agent("guide", model=MODEL, tools=[function_tool(lambda: "paid", name_override="refund", needs_approval=True)])
    provider.refuse(500)
    result = asyncio.run(Runner.run(agent, "Why?"))
    assert result.last_agent is agent and [item.name for item in result.interruptions] == ["refund"]
    assert [one.status for one in provider.requests] == [500, 200]


@both_kinds
def test_interruptions_become_questions(provider, streamed):
    done = []

    @function_tool(needs_approval=True)
    def refund(city: str) -> None:
        done.append("refund")

    async def always(*_) -> bool:
        return True

    @function_tool(needs_approval=always)
    def delete(city: str) -> None:
        done.append("delete")

    @function_tool
    def look() -> None:
        done.append("look")

    task, function = environment(), run_then_replay(Agent("guide", model=MODEL, tools=[refund, delete, look]), streamed=streamed)
    with pytest.raises(InputRequired):
        task.run(function)
    assert all("Paris" in one["prompt"] for one in task.questions) and done == ["look"]
    task.answer(True, question="approve refund")
    task.answer(False, question="approve delete")
    assert task.run(function) == TEXT
    assert done == ["look", "refund"] and len(provider.requests) == 2


@both_kinds
def test_tools_ask_a_person_and_await_a_child(provider, streamed):
    @function_tool
    async def refund(turn: int) -> str:
        return "paid" if await taskquorum.current().ask("Refund?") else "kept"

    @function_tool
    async def research(turn: int) -> str:
        return await taskquorum.current().call(Task("research", turn))

    task = environment(answers={"Refund?": iter([True, False])}, children={"research": "found"})
    assert task.run(run_then_replay(Agent("guide", model=MODEL, tools=[refund, research]), "[turns=3]", streamed)) == TEXT
    assert tool_outputs(provider) == ["paid", "found", "kept", "found"] and len(provider.requests) == 3


def test_a_plain_task_function_uses_run_sync(provider):
    agent = Agent("guide", model=MODEL, tools=[function_tool(lambda: "paid", name_override="refund", needs_approval=True)])
    task = environment(answers={"approve refund": True})
    assert task.run(lambda ctx, _: Runner.run_sync(agent, "Why?").final_output) == TEXT
    assert tool_outputs(provider) == ["paid"] and len(provider.requests) == 2


def test_the_model_gets_the_same_tool_outputs_as_outside_a_task(provider):
    failures = []

    def typed() -> Forecast:
        return Forecast(city="Paris")

    def untyped():
        return {1: (2, 3)}

    def content():
        return [ToolOutputText(text="sunny")]

    def broken() -> str:
        failures.append(1)
        raise ConnectionError("down")

    tools = [function_tool(one) for one in (typed, untyped, content, broken)]
    tools.append(function_tool(broken, name_override="explained", failure_error_function=lambda _, error: f"Sorry: {error}"))
    agent = Agent("guide", model=MODEL, tools=tools)
    asyncio.run(Runner.run(agent, "Why?"))
    expected = tool_outputs(provider)
    failures.clear()
    assert environment().run(run_then_replay(agent)) == TEXT
    assert tool_outputs(provider) == expected and len(failures) == 2


def test_a_tool_result_that_ends_the_run_keeps_its_type(provider):
    @function_tool
    def forecast() -> Forecast:
        return Forecast(city="Paris")

    agent = Agent("guide", model=MODEL, tools=[forecast], output_type=Forecast, tool_use_behavior="stop_on_first_tool")

    async def function(ctx, _):
        result = await Runner.run(agent, "Why?")
        await ctx.sleep(60)
        return result.final_output.city

    assert environment().run(function) == "Paris"


def test_handoffs_guardrails_and_agents_as_tools_are_recorded(provider):
    calls = []

    @function_tool(needs_approval=True)
    def refund() -> str:
        calls.append(1)
        return "paid"

    @input_guardrail
    async def check(context, agent, text):
        verdict = await Runner.run(Agent("checker", model=MODEL), text)
        return GuardrailFunctionOutput(verdict.final_output, False)

    clerk = Agent("clerk", model=OpenAIChatCompletionsModel(MODEL, AsyncOpenAI()), tools=[refund])
    expert = Agent("expert", model=MODEL, tools=[clerk.as_tool("clerk", "Pays refunds.")])
    triage = Agent("triage", model=MODEL, handoffs=[expert], input_guardrails=[check])

    def script(request, default=provider.script):
        request.body["note"] = "[turns=3]" if "clerk" in request.tools else ""
        return default(request)

    provider.script, task = script, environment(answers={"approve refund": True})
    assert task.run(run_then_replay(triage, run_config=RunConfig(workflow_name="support"))) == TEXT
    models = Counter(step["name"] for step in task.steps if step["name"].endswith(".model"))
    assert models == {"checker.model": 1, "triage.model": 1, "expert.model": 2, "clerk.model": 2}
    assert len(provider.requests) == 6 and len(calls) == 1 and task.cost == provider.charged


@both_kinds
def test_a_session_gets_each_message_once(provider, streamed):
    session = SQLiteSession("chat")
    agent = Agent("guide", model=MODEL, tools=[function_tool(lambda: "paid", name_override="refund", needs_approval=True)])
    task = environment(answers={"approve refund": True})
    assert task.run(run_then_replay(agent, streamed=streamed, session=session)) == TEXT
    stored = [item.get("role") or item["type"] for item in asyncio.run(session.get_items())]
    session.close()
    assert stored == ["user", "function_call", "function_call_output", "assistant"]


@pytest.mark.parametrize("place", ["task", "step"])
def test_a_model_never_gets_a_session_that_has_lost_the_writes_of_a_step(provider, place):
    async def function(ctx, _):
        with contextlib.closing(SQLiteSession("chat")) as session:

            async def say(text):
                return (await Runner.run(Agent("guide", model=MODEL), text, session=session)).final_output

            await ctx.step("first", say, "No nuts.")
            await ctx.sleep(60)
            await (say("Suggest a cake.") if place == "task" else ctx.step("second", say, "Suggest a cake."))

    with pytest.raises(TaskFailed, match="the session 'chat' lacks messages"):
        TaskEnvironment().run(function)
    assert len(provider.requests) == 1


def test_a_step_can_have_a_session_of_its_own(provider):
    async def consult(name):
        with contextlib.closing(SQLiteSession(name)) as session:
            for text in ("No nuts.", "Suggest a cake."):
                await Runner.run(Agent("guide", model=MODEL), text, session=session)

    async def function(ctx, _):
        for name in ("ann", "bob"):
            await ctx.step("consult", consult, name)
            await ctx.sleep(60)

    TaskEnvironment().run(function)
    assert [str(request.body).count("No nuts.") for request in provider.requests] == [1] * 4


def test_a_model_never_gets_the_empty_session_of_another_machine(provider, tmp_path):
    async def function(ctx, _):
        with contextlib.closing(SQLiteSession("chat", tmp_path / f"machine-{ctx.attempt}")) as session:
            for text in ("No nuts.", "Suggest a cake."):
                await Runner.run(Agent("guide", model=MODEL), text, session=session)
                await ctx.sleep(60)

    with pytest.raises(TaskFailed, match="the session 'chat' lacks messages"):
        TaskEnvironment().run(function)
    assert len(provider.requests) == 1


@both_kinds
@pytest.mark.parametrize("code", ["budget_exhausted", "unknown_model_price"])
def test_the_sdk_cannot_turn_a_budget_error_into_a_message(provider, code, streamed):
    @function_tool
    async def search() -> str:
        return await taskquorum.current().step("search", str, estimate={"money": 10**9})

    tool = search if code == "budget_exhausted" else Agent("helper", model="home-made").as_tool("helper", "Helps.")
    with pytest.raises(TaskFailed, match=code):
        environment(budget={"money": 1_000_000}).run(
            run_then_replay(Agent("guide", model=MODEL, tools=[tool]), streamed=streamed)
        )
    assert len(provider.requests) == 1


@both_kinds
def test_a_refused_request_is_free_and_its_error_is_replayed(provider, streamed):
    provider.refuse(400)

    async def function(ctx, _):
        with pytest.raises(BadRequestError) as raised:
            await run_then_replay(Agent("guide", model=MODEL), streamed=streamed)(ctx, None)
        await ctx.sleep(60)
        return raised.value.status_code

    task = environment()
    assert task.run(function) == 400
    assert len(provider.requests) == 1 and not any(task.cost.values())


@both_kinds
def test_the_client_does_not_retry_by_itself(provider, streamed):
    make_runs_durable(retry=1)
    provider.refuse(500)
    with pytest.raises(Exception, match="The server had an error"):
        environment().run(run_then_replay(Agent("guide", model=MODEL), streamed=streamed))
    assert len(provider.requests) == 1


def test_parallel_runs_with_the_same_input_keep_their_responses_wherever_the_agent_crashes(provider):
    agent = Agent("guide", model=MODEL)

    async def function(ctx, _):
        results = await asyncio.gather(Runner.run(agent, "Why?"), Runner.run(agent, "Why?"))
        return len({result.last_response_id for result in results})

    assert environment().run_with_crashes(function) == 2


def cancel_after_deltas(agent: Agent, seen: list, count: int = 2, *, mode: str = "immediate", leaves: bool = False):
    """Returns a task function that cancels its run after some deltas. It adds the events of each attempt to `seen`."""

    async def function(ctx, _):
        result, events, deltas = Runner.run_streamed(agent, "Why?"), [], []
        async for event in result.stream_events():
            events.append(type(getattr(event, "data", event)))
            if getattr(getattr(event, "data", None), "type", "").endswith(".delta"):
                deltas.append(event.data.delta)
                if len(deltas) == count:
                    result.cancel(mode)
                    if leaves:
                        break
        seen.append(events)
        text = await ctx.step("keep", "".join, deltas) if mode == "immediate" else None
        await ctx.sleep(60)
        return [text, result.is_complete, result.final_output]

    return function


@pytest.mark.parametrize("leaves", [False, True])
@pytest.mark.parametrize("api", ["responses", "chat"])
@pytest.mark.parametrize("stalls", [False, True])
def test_a_replay_repeats_the_cancel_of_a_live_stream(provider, stalls, api, leaves):
    provider.delay_s = 3_600 if stalls else 0  # The second half of a stalled response never arrives.
    model, seen = MODEL if api == "responses" else OpenAIChatCompletionsModel(MODEL, AsyncOpenAI()), []
    task = environment()
    text, is_complete, output = task.run(cancel_after_deltas(Agent("guide", model=model), seen, leaves=leaves))
    assert text.split() == TEXT.split()[:2] and is_complete and output is None
    assert task.attempts == 2 and seen[0] == seen[1] and len(provider.requests) == 1
    assert task.cost["money"] >= provider.charged["money"]


@pytest.mark.parametrize(("mode", "runs"), [("immediate", 0), ("after_turn", 1)])
def test_a_cancelled_run_goes_no_further_in_a_replay(provider, mode, runs):
    done = []

    @function_tool
    async def refund(city: str, reason: str) -> None:
        done.append(city)

    task = environment()
    assert task.run(cancel_after_deltas(Agent("guide", model=MODEL, tools=[refund]), [], mode=mode))[1:] == [True, None]
    assert task.attempts == 2 and len(done) == runs and len(provider.requests) == 1


def test_a_task_that_is_cancelled_inside_a_tool_reports_no_failed_tool(provider, cluster, caplog):
    began = threading.Event()

    @function_tool
    async def refund(city: str, reason: str) -> None:
        began.set()
        await asyncio.sleep(3600)

    async def ask(ctx, _):
        await Runner.run(Agent("guide", model=MODEL, tools=[refund]), "Why?")

    with contextlib.closing(Site(cluster, is_strict=True)) as site:
        task_id = site.submit(ask)
        assert began.wait(60)
        site.client.cancel(task_id)
        assert site.finish(task_id).status == "cancelled"
    assert "the tool has failed" not in caplog.text


def test_a_cancel_applies_only_to_its_own_run_wherever_the_agent_crashes(provider):
    # One client without certificates serves all runs, because creating clients would take most of this test's time.
    http = httpx2.AsyncClient(verify=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), headers={"Connection": "close"})
    agent = Agent("guide", model=OpenAIResponsesModel(MODEL, AsyncOpenAI(http_client=http)))

    async def function(ctx, _):
        with ctx.scope("first"):
            first = await cancel_after_deltas(agent, [], 1)(ctx, None)
        with ctx.scope("second"):
            return [bool(first[0]), await run_then_replay(agent, streamed=True)(ctx, None)]

    assert environment().run_with_crashes(function) == [True, TEXT]


def test_a_stream_that_the_runner_abandons_is_not_read_to_its_end(provider):
    class Failing(OpenAIResponsesModel):
        async def stream_response(self, *arguments, **keywords):
            yield ResponseErrorEvent(type="error", message="The model has failed.", sequence_number=0)
            await asyncio.Event().wait()

    async def function(ctx, _):
        with pytest.raises(ModelBehaviorError):
            await run_then_replay(Agent("guide", model=Failing(MODEL, AsyncOpenAI())), streamed=True)(ctx, None)
        await ctx.sleep(60)

    (task := environment()).run(function)
    assert task.attempts == 2


def test_a_tool_that_cannot_be_recorded_is_refused(provider):
    with pytest.raises(UserError, match=r"LocalShellTool .* function tool instead"):
        environment().run(run_then_replay(Agent("guide", model=MODEL, tools=[LocalShellTool(lambda _: "")])))
    assert not provider.requests


def test_under_a_quota_a_rate_limit_is_waited_out_and_free(provider, cluster):
    make_runs_durable(quota="openai")
    worker = taskquorum.Agent(strict_replay=True)

    @worker.task
    async def answer(ctx, question):
        result = Runner.run_streamed(Agent("guide", model=MODEL), question)
        async for _ in result.stream_events():
            pass
        return result.final_output

    cluster.start_agent(worker)
    cluster.client.put_quota("openai", concurrency=1)
    cluster.client.put_budget("team", {"money": 1_000_000})
    provider.refuse(429, times=4)
    task = cluster.client.submit(Task("answer", "Why?", budget="team", cost_estimate={"money": 1}), wait=True, timeout_s=60)
    assert task.result == TEXT and [one.status for one in provider.requests] == [429] * 4 + [200]
    assert cluster.client.budget("team")["units"]["money"]["spent"] == provider.charged["money"]


def test_the_example(provider, cluster):
    example = runpy.run_path(str(Path(__file__).parents[2] / "examples" / "openai_agents_refund.py"))
    outcome = asyncio.run(asyncio.wait_for(example["main"](cluster.url), 120))
    assert outcome["reply"] == TEXT and len(provider.requests) == 2
    assert len(outcome["approved"]) == 1 and "refund" in outcome["approved"][0]
