"""Tests Pydantic AI agents inside tasks, with the real OpenAI and Anthropic clients against the fake provider."""

import asyncio
import time
from collections import Counter
from datetime import timedelta

import pytest
from pydantic import BaseModel
from pydantic_ai import Agent, ModelHTTPError, ModelRetry
from pydantic_ai.capabilities import Hooks
from pydantic_ai.durable_exec import ExternalEventError
from pydantic_ai.external_events import wait_for_external_event
from pydantic_ai.models.fallback import FallbackModel

import taskquorum
from taskquorum import Task, TaskFailed
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import InputRequired, TaskEnvironment
from tests.integrations.fake_provider import TEXT

MODEL = "openai:gpt-4o"


def environment(**options) -> TaskEnvironment:
    return TaskEnvironment(strict_replay=True, **options)


def run_then_replay(agent: Agent, prompt: str = "Why?"):
    async def function(ctx, _):
        output = (await agent.run(prompt)).output
        await ctx.sleep(60)
        return output

    return function


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("model", [MODEL, "openai-chat:gpt-4o", "anthropic:claude-haiku-4-5"])
def test_a_replay_repeats_no_call_and_the_cost_is_what_the_provider_charged(provider, model, stream):
    agent, calls = Agent(model, capabilities=[TaskquorumDurability(stream=stream)]), Counter()
    agent.instructions(lambda: f"The time is {time.time()}.")
    meeting = asyncio.Barrier(2)

    @agent.tool_plain
    async def weather(turn: int) -> str:
        calls["weather", turn] += 1
        await asyncio.wait_for(meeting.wait(), 30)  # This passes only if the tools run in parallel.
        return "sunny"

    @agent.tool_plain
    async def tides(turn: int) -> str:
        calls["tides", turn] += 1
        await asyncio.wait_for(meeting.wait(), 30)
        return "low"

    task = environment()
    assert task.run(run_then_replay(agent, "Why? [turns=3]")) == TEXT
    assert task.attempts == 2 and len(provider.requests) == 3
    assert list(calls.values()) == [1] * 4
    assert task.cost == provider.charged
    assert "".join(task.output) == TEXT and (len(task.output) > 1) == stream


def test_outside_a_task_the_agent_works_as_before(provider):
    agent = Agent(MODEL, capabilities=[TaskquorumDurability(quota="openai", stream=True)])
    provider.refuse(500)
    assert asyncio.run(agent.run("Why?")).output == TEXT
    assert [(one.status, bool(one.body.get("stream"))) for one in provider.requests] == [(500, False), (200, False)]


def test_tools_ask_a_person_and_await_a_child(provider):
    agent = Agent(MODEL, capabilities=[TaskquorumDurability()])

    @agent.tool_plain
    async def refund(turn: int) -> str:
        return "paid" if await taskquorum.current().ask("Refund?") else "kept"

    @agent.tool_plain
    async def research(turn: int) -> str:
        return await taskquorum.current().call(Task("research", turn))

    task = environment(answers={"Refund?": iter([True, False])}, children={"research": "found"})
    assert task.run(run_then_replay(agent, "[turns=3]")) == TEXT
    outputs = [one["output"] for one in provider.requests[-1].body["input"] if "output" in one]
    assert outputs == ["paid", "found", "kept", "found"] and len(provider.requests) == 3


@pytest.mark.parametrize("answer", [True, False])
def test_a_tool_that_requires_approval_becomes_a_question(provider, answer):
    agent, paid = Agent(MODEL, capabilities=[TaskquorumDurability()]), []

    @agent.tool_plain(requires_approval=True)
    def refund(city: str) -> None:
        paid.append(city)

    async def function(ctx, _):
        async with agent.run_stream("Why?") as result:
            return "".join([text async for text in result.stream_text(delta=True)])

    task = environment()
    with pytest.raises(InputRequired):
        task.run(function)
    assert "refund" in task.questions[0]["prompt"] and "Paris" in task.questions[0]["prompt"] and not paid
    task.answer(answer)
    assert task.run(function) == TEXT
    assert paid == ["Paris"] * answer and len(provider.requests) == 2


def test_a_plain_task_function_uses_run_sync(provider):
    class Forecast(BaseModel):
        city: str

    agent = Agent(MODEL, output_type=Forecast, capabilities=[TaskquorumDurability()])

    @agent.tool_plain
    def refund() -> bool:
        return taskquorum.current().ask("Refund?")

    def function(ctx, _):
        return agent.run_sync("Why?").output.city

    assert environment(answers={"Refund?": True}).run(function) == "Paris"
    assert len(provider.requests) == 2


def test_equal_runs_in_parallel_keep_their_own_responses(provider):
    agent, seen = Agent(MODEL, capabilities=[TaskquorumDurability()]), []

    async def function(ctx, _):
        results = await asyncio.gather(agent.run("Why?"), agent.run("Why?"))
        seen.append([result.response.provider_response_id for result in results])
        await ctx.sleep(60)

    task = environment()
    task.run(function)
    assert seen[0] == seen[1] and len(set(seen[0])) == len(provider.requests) == 2
    assert task.steps[-1]["key"] == ""  # The scope of a run ends with it.


def test_a_hook_cannot_hide_an_exhausted_budget(provider):
    hooks = Hooks(tool_execute_error=lambda ctx, **_: "The tool has failed.")
    agent = Agent(MODEL, capabilities=[hooks, TaskquorumDurability()])

    @agent.tool_plain
    async def search() -> str:
        return await taskquorum.current().step("search", str, estimate={"tokens": 10**9})

    with pytest.raises(TaskFailed, match="budget_exhausted"):
        environment(budget={"tokens": 100_000}).run(run_then_replay(agent))
    assert len(provider.requests) == 1


def test_a_request_that_does_not_fit_in_the_budget_is_not_sent(provider):
    with pytest.raises(TaskFailed, match="budget_exhausted"):
        environment(budget={"money": 10}).run(run_then_replay(Agent(MODEL, capabilities=[TaskquorumDurability()])))
    assert not provider.requests


def test_a_refused_request_is_free_and_its_error_is_replayed(provider):
    agent = Agent(MODEL, capabilities=[TaskquorumDurability()])
    provider.refuse(400)

    async def function(ctx, _):
        with pytest.raises(ModelHTTPError) as raised:
            await agent.run("Why?")
        await ctx.sleep(60)
        return raised.value.status_code

    task = environment()
    assert task.run(function) == 400
    assert len(provider.requests) == 1 and not any(task.cost.values())


def test_a_fallback_model_is_priced_by_the_model_that_responds(provider):
    agent = Agent(FallbackModel(MODEL, "anthropic:claude-haiku-4-5"), capabilities=[TaskquorumDurability()])
    provider.refuse(500)
    task = environment(budget={"money": 1_000_000})
    assert task.run(run_then_replay(agent)) == TEXT
    assert [one.api for one in provider.requests] == ["responses", "messages"] and task.cost == provider.charged


def test_a_model_retry_is_recorded(provider):
    agent, calls = Agent(MODEL, capabilities=[TaskquorumDurability()]), []

    @agent.tool_plain
    def weather() -> str:
        calls.append(1)
        raise ModelRetry("Name a city.")

    assert environment().run(run_then_replay(agent)) == TEXT
    assert len(calls) == 1 and "Name a city." in str(provider.requests[1].body)


@pytest.mark.parametrize("arrives", [True, False])
def test_an_external_event_is_a_signal(provider, arrives):
    tokens, hooks = [], Hooks()

    @hooks.on.after_run
    async def wait(ctx, *, result):
        result.output = await wait_for_external_event("review", ask=tokens.append, timeout=timedelta(hours=1))
        return result

    task, function = environment(), run_then_replay(Agent(MODEL, capabilities=[TaskquorumDurability(), hooks]))
    with pytest.raises(InputRequired):
        task.run(function)
    if arrives:
        task.signal(tokens[0], "fine")
        assert task.run(function) == "fine"
    else:
        task.skip_time(timedelta(hours=2))
        with pytest.raises(ExternalEventError):
            task.run(function)
    assert len(tokens) == 1


def test_under_a_quota_a_rate_limit_is_waited_out_and_free(provider, cluster):
    agent, worker = Agent(MODEL, capabilities=[TaskquorumDurability(quota="openai")]), taskquorum.Agent(strict_replay=True)

    @worker.task
    async def answer(ctx, question):
        return (await agent.run(question)).output

    cluster.start_agent(worker)
    cluster.client.put_quota("openai", concurrency=1)
    cluster.client.put_budget("team", {"money": 1_000_000})
    provider.refuse(429, times=4)
    task = cluster.client.submit(Task("answer", "Why?", budget="team", cost_estimate={"money": 1}), wait=True, timeout_s=60)
    assert task.result == TEXT and [one.status for one in provider.requests] == [429] * 4 + [200]
    assert cluster.client.budget("team")["units"]["money"]["spent"] == provider.charged["money"]
