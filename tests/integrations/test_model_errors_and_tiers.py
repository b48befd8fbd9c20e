"""What all adapters have in common: masked keys, the prices of service tiers, and streams that end early."""

import asyncio
import contextlib
import json
import threading
import time
import traceback
from typing import Any

import agents
import anthropic
import httpx2
import openai
import pydantic_ai
import pytest
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk
from langchain_openai import ChatOpenAI
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from taskquorum import TaskFailed
from taskquorum.integrations import anthropic as for_anthropic
from taskquorum.integrations.langgraph import chat_models, durable_model
from taskquorum.integrations.models import ModelCalls, ModelRequest, Usage
from taskquorum.integrations.openai import durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import TaskEnvironment
from tests.integrations import wire_formats

KEY, URL, MODEL = "sk-only-in-the-client-0123", "http://127.0.0.1/v1", "gpt-5"
QUESTION: Any = [{"role": "user", "content": "Why?"}]
ECHO = {"type": "error", "error": {"message": f"Bad key {KEY}"}}
ADAPTERS = ["openai", "langchain", "agents", "pydantic"]

pytestmark = [pytest.mark.filterwarnings("ignore:Model .* is deprecated"), pytest.mark.usefixtures("durable_runs")]


def task_for(way: str, respond: Any, *, stream: bool = False, tier: str | None = None) -> Any:
    async def function(ctx: Any, _: None) -> None:
        http = httpx2.AsyncClient(transport=httpx2.MockTransport(respond))
        client = openai.AsyncOpenAI(base_url=URL, api_key=KEY, http_client=http, max_retries=0)

        async def ask(one: Any) -> None:
            response = await one.chat.completions.create(model=MODEL, messages=QUESTION, stream=stream)
            if stream:
                assert [event async for event in response]

        if way == "step":
            await ctx.step("ask", ask, client, match=None)
        elif way == "block":
            async with ctx.open_step("ask"):
                await ask(client)
        elif way == "openai":
            await ask(durable(client, retry=1))
        elif way == "anthropic":
            other = for_anthropic.durable(anthropic.AsyncAnthropic(base_url=URL, api_key=KEY, http_client=http), retry=1)
            await other.messages.create(model=MODEL, messages=QUESTION, max_tokens=9, stream=stream)
        elif way == "langchain":
            model = ChatOpenAI(model=MODEL, base_url=URL, api_key=KEY, http_async_client=http, streaming=stream)
            await durable_model(model, retry=1).ainvoke("Why?")
        elif way == "agents":
            settings = agents.ModelSettings(extra_args={"service_tier": tier})
            agent = agents.Agent("one", model=agents.OpenAIChatCompletionsModel(MODEL, client), model_settings=settings)
            if stream:
                assert [event async for event in agents.Runner.run_streamed(agent, "Why?").stream_events()]
            else:
                await agents.Runner.run(agent, "Why?")
        else:
            chat = OpenAIChatModel(MODEL, provider=OpenAIProvider(openai_client=client))
            await pydantic_ai.Agent(chat, capabilities=[TaskquorumDurability(stream=stream, retry=1)]).run("Why?")

    return function


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("way", [*ADAPTERS, "anthropic", "step", "block"])
def test_an_echoed_key_is_masked(way: str, stream: bool, caplog: pytest.LogCaptureFixture) -> None:
    def respond(_: Any) -> httpx2.Response:
        if stream:
            event = f"event: error\ndata: {json.dumps(ECHO)}\n\n"
            return httpx2.Response(200, headers={"content-type": "text/event-stream"}, text=event)
        return httpx2.Response(401, json=ECHO)

    async def function(ctx: Any, _: None) -> str:
        with pytest.raises(Exception, match=r"Bad key \*\*\*") as raised:
            await task_for(way, respond, stream=stream)(ctx, None)
        return "".join(traceback.format_exception(raised.value))

    trace = (task := TaskEnvironment()).run(function)
    assert "Bad key ***" in str(task.journal)
    assert KEY not in f"{trace} {task.journal} {caplog.text}"


def test_a_key_from_the_environment_is_masked_without_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTHER_API_KEY", KEY)
    unrelated: list[Any] = []
    unrelated.append(unrelated)

    def fail() -> None:
        raise ExceptionGroup("all models failed", [ValueError({"said": [f"Bad key {KEY}"]}, unrelated)])

    def function(ctx: Any, _: None) -> None:
        with pytest.raises(ExceptionGroup) as raised:
            ctx.step("ask", fail)
        said, same = raised.value.exceptions[0].args
        assert said == {"said": ["Bad key ***"]} and same is unrelated

    (task := TaskEnvironment()).run(function)
    assert KEY not in str(task.journal)


@pytest.mark.parametrize("way", ADAPTERS)
def test_a_service_tier_has_its_own_price(way: str) -> None:
    def cost(tier: str) -> int:
        body = wire_formats.chat("1", {"model": MODEL}, wire_formats.Reply("Hi"), wire_formats.Tokens(1_000, 0, 100), 0)
        task = TaskEnvironment()
        task.run(task_for(way, lambda _: httpx2.Response(200, json=body | {"service_tier": tier}), tier=tier))
        return task.cost["money"]

    assert cost("flex") < cost("default") < cost("priority")


def test_langchain_reports_the_tokens_that_have_their_own_price() -> None:
    inputs = {"audio": 5, "cache_read": 7, "ephemeral_5m_input_tokens": 10, "ephemeral_1h_input_tokens": 20}
    counts = {"input_tokens": 90, "output_tokens": 9, "total_tokens": 99}
    message = AIMessage("", usage_metadata=counts | {"input_token_details": inputs, "output_token_details": {"audio": 3}})
    details = {"cache_write_1h_tokens": 20, "input_audio_tokens": 5, "output_audio_tokens": 3}
    assert chat_models._usage(message) == Usage(90, 9, 7, 30, details)


@pytest.mark.parametrize("quota", [None, "provider"])
def test_a_rate_limit_after_the_first_item_is_not_retried(quota: str | None) -> None:
    async def send(live: Any) -> Any:
        live.send("start")
        raise TaskFailed("rate_limited", "Slow down.", retry_after_ms=1)

    async def function(ctx: Any, _: None) -> list[str]:
        items = []
        with pytest.raises(TaskFailed, match="Slow down"):
            async for item in ModelCalls(quota=quota).stream(ModelRequest(MODEL, "Why?"), send):
                items.append(item)
        return items

    assert TaskEnvironment().run(function) == ["start"]


@pytest.mark.parametrize("is_async", [False, True])
def test_closing_a_langchain_stream_stops_the_model(is_async: bool) -> None:
    has_ended, calls = threading.Event(), []

    class Endless(BaseChatModel):
        _llm_type = "endless"

        def _generate(self, *_: Any, **__: Any) -> Any:
            raise NotImplementedError

        def _stream(self, *_: Any, **__: Any) -> Any:
            calls.append(1)
            for _ in range(3_000):
                yield ChatGenerationChunk(message=AIMessageChunk("word "))
                time.sleep(0.01)
            has_ended.set()

        async def _astream(self, *_: Any, **__: Any) -> Any:
            calls.append(1)
            yield ChatGenerationChunk(message=AIMessageChunk("word "))
            await asyncio.Event().wait()

    model = durable_model(Endless())

    def plain(ctx: Any, _: None) -> str:
        with contextlib.closing(model.stream("Why?")) as chunks:
            first = next(chunks)
        ctx.sleep(60)
        return first.text

    async def awaiting(ctx: Any, _: None) -> str:
        async with contextlib.aclosing(model.astream("Why?")) as chunks:
            first = await anext(chunks)
        await ctx.sleep(60)
        return first.text

    task = TaskEnvironment(strict_replay=True)
    assert task.run(awaiting if is_async else plain).startswith("word ")
    assert (task.attempts, calls, has_ended.is_set()) == (2, [1], False)


@pytest.mark.parametrize("fails", [False, True])
def test_reading_past_the_end_of_a_stream_that_an_error_has_closed_fails(fails):
    class Slow(BaseChatModel):
        _llm_type = "slow"

        def _generate(self, *_, **__):
            raise NotImplementedError

        def _stream(self, *_, **__):
            for _ in range(3_000):
                yield ChatGenerationChunk(message=AIMessageChunk("word "))
                time.sleep(0.01)

    async def function(ctx, _):
        async with contextlib.aclosing(durable_model(Slow()).astream("Why?")) as chunks:
            async for _ in chunks:
                if not fails:
                    break
                if ctx.attempt == 1:
                    raise ConnectionError
        await ctx.sleep(60)

    task = TaskEnvironment()
    with contextlib.suppress(ConnectionError):
        task.run(function)
    with pytest.raises(TaskFailed, match="stream_incomplete") if fails else contextlib.nullcontext():
        task.run(function)
    assert not task.warnings
