"""Responses that end in an unusual way: which tools run, how often the request is sent, and what it costs."""

import json
from collections.abc import Iterator
from typing import Any

import httpx2
import openai
import pydantic_ai
import pytest
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk
from langchain_openai import ChatOpenAI
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import AgentInfo, FunctionModel
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from taskquorum import Context
from taskquorum.integrations.langgraph import durable_model
from taskquorum.integrations.openai import durable
from taskquorum.integrations.pydantic_ai import TaskquorumDurability
from taskquorum.testing import TaskEnvironment

URL = "http://127.0.0.1/v1"
MODEL = "gpt-4o"
USAGE = {"prompt_tokens": 100, "completion_tokens": 10, "total_tokens": 110}


class Streams:
    """A provider that responds to each request with the next list of events, and then repeats the last list."""

    def __init__(self, *streams: list[dict[str, Any]]) -> None:
        self._streams = streams
        self.request_count = 0
        self.http = httpx2.AsyncClient(transport=httpx2.MockTransport(self._respond))
        self.client = openai.AsyncOpenAI(base_url=URL, api_key="unused", http_client=self.http)

    def _respond(self, _: httpx2.Request) -> httpx2.Response:
        events = self._streams[min(self.request_count, len(self._streams) - 1)]
        self.request_count += 1
        text = "".join(f"data: {json.dumps(event)}\n\n" for event in events)
        return httpx2.Response(200, headers={"content-type": "text/event-stream"}, text=f"{text}data: [DONE]\n\n")


def chunk(finish_reason: str | None = None, **delta: Any) -> dict[str, Any]:
    choices = [{"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": finish_reason}]
    return {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": MODEL, "choices": choices}


@pytest.mark.parametrize("method", ["ainvoke", "astream"])
@pytest.mark.parametrize("is_whole", [False, True])
def test_langchain_needs_whole_arguments_from_a_stream_without_a_stop_reason(method: str, is_whole: bool) -> None:
    start = {"index": 0, "id": "call", "type": "function", "function": {"name": "refund", "arguments": '{"cents":'}}
    rest = {"index": 0, "function": {"arguments": "12500}" if is_whole else "12"}}
    provider = Streams([chunk(tool_calls=[start]), chunk(tool_calls=[rest]), chunk() | {"choices": [], "usage": USAGE}])
    model = durable_model(
        ChatOpenAI(model=MODEL, base_url=URL, api_key="unused", http_async_client=provider.http, streaming=True)
    )

    async def function(ctx: Context, _: None) -> Any:
        if method == "ainvoke":
            return (await model.ainvoke("Refund")).tool_calls[0]["args"]
        first, *others = [one async for one in model.astream("Refund")]
        return (first + others).tool_calls[0]["args"]

    task = TaskEnvironment()
    if is_whole:
        assert task.run(function) == {"cents": 12500}
    else:
        with pytest.raises(ValueError, match="incomplete JSON"):
            task.run(function)
    assert task.cost["tokens"] == 110


def test_langchain_accepts_a_stop_reason_that_arrives_twice() -> None:
    class Repeating(BaseChatModel):
        _llm_type = "repeating"

        def _generate(self, *_: Any, **__: Any) -> Any:
            raise NotImplementedError

        def _stream(self, *_: Any, **__: Any) -> Iterator[ChatGenerationChunk]:
            for calls in ([{"name": "refund", "args": '{"cents":1}', "id": "call", "index": 0}], []):
                message = AIMessageChunk("", tool_call_chunks=calls, response_metadata={"finish_reason": "tool_calls"})
                yield ChatGenerationChunk(message=message)

    def function(ctx: Context, _: None) -> Any:
        return durable_model(Repeating()).invoke("Refund", stream=True).tool_calls[0]["args"]

    assert TaskEnvironment().run(function) == {"cents": 1}


@pytest.mark.parametrize(("code", "request_count"), [("server_error", 2), ("invalid_prompt", 1), ("content_filter", 1)])
def test_a_stream_that_fails_without_output_is_charged_its_reported_usage(code: str, request_count: int) -> None:
    response = {"id": "1", "object": "response", "model": MODEL, "status": "in_progress", "output": []}
    usage = {"input_tokens": 900, "output_tokens": 100, "total_tokens": 1_000}
    failed = response | {"status": "failed", "error": {"code": code, "message": "No."}, "usage": usage}
    provider = Streams([{"type": "response.created", "response": response}, {"type": "response.failed", "response": failed}])

    async def function(ctx: Context, _: None) -> None:
        with pytest.raises(openai.APIStatusError):
            stream = await durable(provider.client, retry=2).responses.create(model=MODEL, input="Why?", stream=True)
            await anext(stream)

    task = TaskEnvironment()
    task.run(function)
    assert (provider.request_count, task.cost["tokens"]) == (request_count, request_count * 1_000)


def test_pydantic_ai_lets_the_model_correct_a_call_that_groq_has_rejected() -> None:
    rejected = ModelResponse([ToolCallPart("refund", {"dollars": 1})], provider_name="groq", finish_reason="error")
    responses = [rejected, ModelResponse([ToolCallPart("refund", {"cents": 100})]), ModelResponse([TextPart("Done.")])]
    refunds: list[int] = []

    def respond(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
        return responses[len(messages) // 2]

    def refund(cents: int) -> None:
        refunds.append(cents)

    agent = pydantic_ai.Agent(FunctionModel(respond), name="shop", tools=[refund], capabilities=[TaskquorumDurability()])

    async def function(ctx: Context, _: None) -> str:
        return (await agent.run("Refund")).output

    assert (TaskEnvironment().run(function), refunds) == ("Done.", [100])


def test_a_stream_in_which_groq_rejects_a_call_is_retried() -> None:
    error = {"type": "invalid_request_error", "code": "tool_use_failed", "message": "No.", "failed_generation": "{}"}
    provider = Streams([chunk(), {"error": error}], [chunk("stop", content="Done.") | {"usage": USAGE}])
    model = OpenAIChatModel(MODEL, provider=OpenAIProvider(openai_client=provider.client))
    agent = pydantic_ai.Agent(model, name="shop", capabilities=[TaskquorumDurability(stream=True)])

    async def function(ctx: Context, _: None) -> str:
        return (await agent.run("Refund")).output

    assert (TaskEnvironment().run(function), provider.request_count) == ("Done.", 2)
