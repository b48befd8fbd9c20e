"""Tests `record_model_calls` with libraries that have no adapter."""

import json

import anthropic
import httpx
import openai
import pytest
from langchain.agents import create_agent

from taskquorum import TaskFailed, current
from taskquorum.agent.replay import short_waits
from taskquorum.integrations.langchain import DurableMiddleware
from taskquorum.integrations.models import record_model_calls, requests
from taskquorum.integrations.openai import durable
from taskquorum.testing import TaskEnvironment
from tests.integrations.fake_provider import ANTHROPIC_MODEL, API_KEY, TEXT, longest_reply
from tests.integrations.replays import in_both_runs
from tests.integrations.wire_formats import Reply

MESSAGES = [{"role": "user", "content": "Why?"}]


@pytest.fixture(autouse=True)
def recording():
    record_model_calls()
    yield
    requests.recorders.clear()


@pytest.fixture
def litellm():
    import litellm

    return litellm


def gemini(provider):
    from google import genai

    return genai.Client(api_key=API_KEY, http_options={"base_url": provider.url})


def check(provider, function):
    task = TaskEnvironment(strict_replay=True, budget={"money": 1_000_000})
    assert in_both_runs(function, task) == TEXT == "".join(task.output)
    assert [one.status for one in provider.requests].count(200) == 1 and task.cost == provider.charged


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("model", ["openai/gpt-4o", "anthropic/claude-haiku-4-5"])
@pytest.mark.slow_cases
def test_litellm(provider, litellm, model, stream, is_async):
    options = {"stream": stream}

    def text(reply):
        return "".join(one.choices[0].delta.content or "" for one in reply) if stream else reply.choices[0].message.content

    async def awaiting(ctx):
        reply = await litellm.acompletion(model, MESSAGES, **options)
        return text([one async for one in reply] if stream else reply)

    provider.refuse(429)
    check(provider, awaiting if is_async else lambda ctx: text(litellm.completion(model, MESSAGES, **options)))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("stream", [False, True])
def test_gemini(provider, stream, is_async):
    client, method = gemini(provider), "generate_content_stream" if stream else "generate_content"

    def blocking(ctx):
        reply = getattr(client.models, method)(model="gemini-2.5-flash", contents="Why?")
        return "".join(one.text for one in reply) if stream else reply.text

    async def awaiting(ctx):
        reply = await getattr(client.aio.models, method)(model="gemini-2.5-flash", contents="Why?")
        return "".join([one.text async for one in reply]) if stream else reply.text

    check(provider, awaiting if is_async else blocking)


def test_without_recording_async_gemini_causes_a_warning(provider):
    async def job(ctx, _):
        async with gemini(provider).aio as client:
            return (await client.models.generate_content(model="gemini-2.5-flash", contents="Why?")).text

    requests.recorders.clear()
    task = TaskEnvironment()
    assert task.run(job) == TEXT and [one["code"] for one in task.warnings] == ["model_call_not_recorded"]


@pytest.mark.parametrize("wrap", [durable, lambda client: client])
def test_a_retried_request_is_charged_once(provider, wrap):
    provider.refuse(500)
    check(provider, lambda ctx: wrap(openai.OpenAI()).responses.create(model="gpt-4o", input="Why?").output_text)


def test_the_library_raises_its_own_error_in_a_replay_too(provider, litellm):
    def job(ctx):
        with pytest.raises(litellm.BadRequestError) as caught:
            litellm.completion("gpt-4o", MESSAGES)
        return str(caught.value)

    provider.refuse(400)
    assert "The request is invalid" in in_both_runs(job) and len(provider.requests) == 1


@pytest.mark.parametrize(("model", "code"), [("gpt-4o", "budget_exhausted"), ("openai/home-made", "unknown_model_price")])
def test_the_library_cannot_hide_an_error_of_the_budget(provider, litellm, model, code):
    provider.script = longest_reply
    with pytest.raises(TaskFailed, match=code):
        TaskEnvironment(budget={"money": 50_000}).run(lambda ctx, _: litellm.completion(model, MESSAGES))
    assert provider.charged["money"] <= 50_000


def test_a_blocking_client_in_an_async_function_is_refused(provider, litellm):
    async def job(ctx, _):
        litellm.completion("gpt-4o", MESSAGES)

    with pytest.raises(RuntimeError, match="Use the async client"):
        TaskEnvironment().run(job)


def test_other_services_are_not_affected():
    client, task = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(201))), TaskEnvironment()
    assert task.run(lambda ctx, _: client.post("http://127.0.0.1/survey/responses", json={"a": 1}).status_code) == 201
    assert not task.steps and not task.warnings


def test_a_librarys_thread_pool_belongs_to_the_task(provider, litellm):
    check(provider, lambda ctx: litellm.batch_completion("gpt-4o", [MESSAGES])[0].choices[0].message.content)


@pytest.mark.parametrize("estimate", [None, {"money": "1 USD"}])
def test_a_step_that_reports_its_own_request_is_charged_once(provider, estimate):
    def job(ctx, _):
        def ask():
            openai.OpenAI().responses.create(model="gpt-4o", input="Why?")
            ctx.add_cost(**provider.charged)

        ctx.step("ask", ask, estimate=estimate, match=None)

    task = TaskEnvironment(budget={"money": 1_000_000})
    task.run(job)
    assert task.cost == provider.charged and len(provider.requests) == 1


def test_a_limit_that_is_the_models_maximum_need_not_fit_the_budget(provider, litellm):
    task = TaskEnvironment(budget={"money": 50_000})
    task.run(lambda ctx, _: litellm.completion("anthropic/claude-haiku-4-5", MESSAGES, max_tokens=64_000).id)
    assert provider.requests[0].body["max_tokens"] < 10_000


def test_a_sub_agent_without_middleware_repeats_no_tool(provider):
    searched = []

    def search() -> str:
        """Searches."""
        searched.append(1)
        return "found"

    def delegate() -> str:
        """Delegates."""
        create_agent("openai:gpt-4o", [search]).invoke({"messages": ["Search."]})
        return current().ask("Enough?", name="enough", schema={})

    agent = create_agent("openai:gpt-4o", [delegate], middleware=[DurableMiddleware()])
    task = TaskEnvironment(strict_replay=True, answers={"enough": "yes"})
    assert in_both_runs(lambda ctx: agent.invoke({"messages": ["Go."]})["messages"][-1].text, task) == TEXT
    assert searched == [1] and len(provider.requests) == 4 and task.attempts == 3


@pytest.mark.parametrize("api", ["chat", "responses", "messages"])
def test_the_record_of_a_stream_lists_its_tool_calls(provider, api):
    calls = [("refund", {"order": 7}), ("mail", {"to": "the customer"})]
    provider.script = lambda _: Reply(tool_calls=calls)

    def job(ctx, _):
        if api == "messages":
            return len(
                list(anthropic.Anthropic().messages.create(model=ANTHROPIC_MODEL, messages=MESSAGES, max_tokens=99, stream=True))
            )
        if api == "responses":
            return len(list(openai.OpenAI().responses.create(model="gpt-4o", input="Why?", stream=True)))
        return len(list(openai.OpenAI().chat.completions.create(model="gpt-4o", messages=MESSAGES, stream=True)))

    (task := TaskEnvironment()).run(job)
    listed = [one["function"] for one in task.steps[0]["result"]["response"]["tool_calls"]]
    assert [(one["name"], json.loads(one["arguments"])) for one in listed] == calls


@pytest.mark.parametrize("quota", [None, "provider"])
@pytest.mark.parametrize(("status", "retry_after_ms", "result"), [(429, 20, TEXT), (429, 2_001, "sorry"), (503, 20, "sorry")])
def test_only_a_short_rate_limit_is_waited_out(provider, quota, status, retry_after_ms, result):
    record_model_calls(quota=quota)
    provider.refuse(status, 3, retry_after_ms)
    assert TaskEnvironment().run(ask_or_apologise, 0) == result
    assert len(provider.requests) == (4 if result == TEXT else 1)


def test_the_retries_of_a_library_share_the_time_for_short_rate_limits(provider, monkeypatch):
    monkeypatch.setattr(short_waits, "WAITED_MS_MAX", 100)
    provider.refuse(429, 50, 20)
    assert TaskEnvironment().run(ask_or_apologise, 2) == "sorry"
    assert len(provider.requests) == 5 + 3


async def ask_or_apologise(ctx, retries):
    try:
        return (await openai.AsyncOpenAI(max_retries=retries).responses.create(model="gpt-4o", input="Why?")).output_text
    except openai.OpenAIError:
        return "sorry"
