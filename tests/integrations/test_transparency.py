"""Checks that recording model calls changes neither a program's result nor the requests that the provider gets.

Each program runs three times: without taskquorum, with its calls recorded, and with an ample budget. The intended differences are
in the table of docs/reference/model-calls.md.
"""

import asyncio
import contextlib
import functools
import json
import threading

import anthropic
import openai
import pytest

from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations import openai as for_openai
from taskquorum.integrations.models import record_model_calls, requests
from taskquorum.testing import TaskEnvironment
from tests.integrations.fake_provider import ANTHROPIC_MODEL, API_KEY, TEXT, FakeProvider, default_script

LIBRARIES = ["litellm-openai", "litellm-anthropic", "litellm-gemini", "litellm-bedrock", "gemini", "interactions"]
RECORDED = ["chat", "responses", "messages", *LIBRARIES]
DURABLE = ["durable-chat", "durable-responses", "durable-messages"]
_LITELLM = {
    "openai": ("openai/gpt-4o", "/v1"),
    "anthropic": (f"anthropic/{ANTHROPIC_MODEL}", ""),
    "gemini": ("gemini/gemini-2.5-flash", ""),
    "bedrock": ("bedrock/converse/amazon.nova-pro-v1:0", ""),
}
pytestmark = pytest.mark.filterwarnings("ignore:.*(experimental|Pydantic serializer)")


async def ask(way, url, prompt="Why?", stream=False, limit=None):
    """Returns the model's text. The clients do not retry."""
    messages, limited = [{"role": "user", "content": prompt}], {"max_tokens": limit} if limit else {}
    if way.startswith("litellm"):
        import litellm

        model, path = _LITELLM[way.partition("-")[2]]
        options = {"api_base": url + path, "api_key": API_KEY, "max_retries": 0, "stream": stream, **limited}
        reply = await litellm.acompletion(model, messages, **options)
        parts = [one.choices[0].delta async for one in reply] if stream else [reply.choices[0].message]
        return "".join(part.content or "" for part in parts)
    if way in ("gemini", "interactions"):
        return await _ask_gemini(way, url, prompt, stream, {"max_output_tokens": limit} if limit else None)
    if way.endswith("messages"):
        async with anthropic.AsyncAnthropic(base_url=url, api_key=API_KEY, max_retries=0) as plain:
            client = for_anthropic.durable(plain) if way in DURABLE else plain
            reply = await client.messages.create(model=ANTHROPIC_MODEL, messages=messages, max_tokens=limit or 999, stream=stream)
            parts = [event.delta async for event in reply if event.type == "content_block_delta"] if stream else reply.content
            return "".join(part.text for part in parts)
    async with openai.AsyncOpenAI(base_url=f"{url}/v1", api_key=API_KEY, max_retries=0) as plain:
        client = for_openai.durable(plain) if way in DURABLE else plain
        if way.endswith("responses"):
            reply = await client.responses.create(
                model="gpt-4o", input=prompt, stream=stream, max_output_tokens=limit or openai.omit
            )
            return "".join([getattr(event, "delta", "") async for event in reply]) if stream else reply.output_text
        reply = await client.chat.completions.create(model="gpt-4o", messages=messages, stream=stream, **limited)
        parts = [event.choices[0].delta async for event in reply] if stream else [reply.choices[0].message]
        return "".join(part.content or "" for part in parts)


async def _ask_gemini(way, url, prompt, stream, config):
    from google import genai

    options = {"base_url": url, "retry_options": {"attempts": 1, "initial_delay": 0.01}}
    async with genai.Client(api_key=API_KEY, http_options=options).aio as client:
        if way == "interactions":
            limited = {"generation_config": config} if config else {}
            reply = await client.interactions.create(model="gemini-2.5-flash", input=prompt, stream=stream, **limited)
            return (
                "".join([one.delta.text async for one in reply if one.event_type == "step.delta"])
                if stream
                else reply.output_text
            )
        method = client.models.generate_content_stream if stream else client.models.generate_content
        reply = await method(model="gemini-2.5-flash", contents=prompt, config=config)
        return "".join([one.text async for one in reply]) if stream else reply.text


async def whole_and_streamed(provider, call):
    return [await call(stream=stream, limit=limit) for stream in (False, True) for limit in (None, 50)]


async def parallel(provider, call):
    together = threading.Barrier(5)
    provider.script = lambda request: (together.wait(20), default_script(request))[1]
    return await asyncio.gather(*(call(str(number)) for number in range(5)))


async def under_a_rate_limit(provider, call):
    # LiteLLM needs a higher rate limit, because it requests Claude's maximum number of output tokens.
    provider.rate_tokens = 200_000 if call.args[0] == "litellm-anthropic" else 10_000
    return [await call(str(number)) for number in range(3)]


async def without_usage(provider, call):
    provider.refused_fields = {"stream_options"}
    return [await call(stream=True)]


def after(fault, stream=False, retry_after_ms=20):
    async def program(provider, call):
        provider.refuse(fault, retry_after_ms=retry_after_ms)
        try:
            first = await call(stream=stream)
        except Exception as error:  # noqa: BLE001 — each library has its own errors.
            first = type(error).__name__
        return [first, await call("And now?")]

    program.__name__ = f"after_{fault}{'_stream' * stream}"
    return program


def observe(program, way, mode):
    """Returns the program's result and the requests that the provider has received."""
    results = []

    async def job(ctx, data):
        results.append(await program(provider, functools.partial(ask, way, provider.url)))
        if ctx is not None:
            await ctx.sleep(60)

    with FakeProvider() as provider, contextlib.ExitStack() as stack:
        if mode == "plain":
            asyncio.run(job(None, None))
        else:
            stack.callback(requests.recorders.clear)
            if way not in DURABLE:
                record_model_calls()
            task = TaskEnvironment(check_replay=False, budget={"money": "100 USD"} if mode == "budget" else None)
            task.run(job)
            assert results == [results[0]] * 2
            assert program is without_usage or (task.cost == provider.charged and not task.warnings)
    # Ignore two intended differences. The SDK adds `stream_options` to a streamed chat request to get its token usage, and it
    # sends the request again without that field if the provider rejects it.
    sent = [one.body for one in provider.requests if not provider.refused_fields.intersection(one.body)]
    return results[0], sorted(json.dumps(body | {"stream_options": None}, sort_keys=True) for body in sent)


def compare(program, way):
    plain = observe(program, way, "plain")
    assert plain[0][-1] == TEXT
    assert observe(program, way, "recorded") == plain
    assert observe(program, way, "budget") == plain


@pytest.mark.parametrize("way", RECORDED + DURABLE)
@pytest.mark.parametrize("program", [whole_and_streamed, parallel, under_a_rate_limit, without_usage, after(400)])
@pytest.mark.slow_cases
def test_a_program_runs_as_it_would_without_us(program, way):
    compare(program, way)


@pytest.mark.parametrize("way", RECORDED)
@pytest.mark.parametrize("program", [after(429, retry_after_ms=2_100), after(503), after(503, stream=True), after(500)])
@pytest.mark.slow_cases
def test_an_error_reaches_the_library(program, way):
    compare(program, way)


@pytest.mark.parametrize(("way", "first"), [("chat", "InternalServerError"), ("durable-chat", TEXT)])
def test_an_error_after_the_status_200_gets_its_own_status(way, first):
    assert observe(after("late"), way, "budget")[0] == [first, TEXT]
