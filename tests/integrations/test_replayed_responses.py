"""Tests that a replay gets the same events, headers and errors from a model call as the first run did."""

import asyncio
import base64
import binascii
import json
import struct

import agents
import anthropic
import httpx2
import openai
import pytest
from langchain_openai import ChatOpenAI
from pydantic import BaseModel, ValidationError

from taskquorum.integrations.anthropic import durable as durable_anthropic
from taskquorum.integrations.langgraph import durable_model
from taskquorum.integrations.models import Codec, ModelCalls, ModelRequest, ModelResult
from taskquorum.integrations.models.tapes import Tape, recorded_items
from taskquorum.integrations.openai import durable
from taskquorum.testing import TaskEnvironment
from tests.integrations.replays import in_both_runs
from tests.integrations.wire_formats import Reply

ASKED = {"model": "gpt-4o", "messages": [{"role": "user", "content": "Why?"}], "max_tokens": 99}


async def open_stream(kind):
    match kind:
        case "chat":
            return await durable(openai.AsyncOpenAI()).chat.completions.create(**ASKED, stream=True)
        case "responses":
            return await durable(openai.AsyncOpenAI()).responses.create(model="gpt-4o", input="Why?", stream=True)
        case "messages":
            return await durable_anthropic(anthropic.AsyncAnthropic()).messages.create(**ASKED, stream=True)
        case "langchain":
            return durable_model(ChatOpenAI(model="gpt-4o")).astream("Why?")
    agent = agents.Agent("guide", model=agents.OpenAIResponsesModel("gpt-4o", openai.AsyncOpenAI()))
    events = agents.Runner.run_streamed(agent, "Why?").stream_events()
    return (one.data async for one in events if one.type == "raw_response_event")


@pytest.mark.parametrize("kind", ["chat", "responses", "messages", "langchain", "agents"])
def test_each_event_can_start_a_step(provider, durable_runs, kind):
    async def read(ctx):
        return [await ctx.step("show", str, one.model_dump(exclude={"response"})) async for one in await open_stream(kind)]

    assert len(in_both_runs(read)) > 10 and len(provider.requests) == 1


def test_items_keep_their_places_among_the_outcomes_of_other_steps():
    async def read(ctx):
        checks, seen, has_seen = [], [], asyncio.Queue()

        async def send(live):
            for number in range(6):
                live.send(number)
                if number % 2:
                    await (await has_seen.get())
            return ModelResult({})

        async for number in ModelCalls().stream(ModelRequest("gpt-4o", "Why?"), send, codec=Codec(int, int)):
            seen.append(sum(one.done() for one in checks))
            if number % 2:
                checks.append(asyncio.ensure_future(ctx.step("check", str, number)))
                has_seen.put_nowait(checks[-1])
        return seen

    assert in_both_runs(read) == [0, 0, 1, 1, 2, 2]


def test_a_replaced_response_is_not_contradicted_by_the_old_items():
    (tape := Tape()).add(3, "yes")
    record = tape.record({"text": "yes"})
    assert recorded_items(record | {"response": {"text": "yes"}}) == [(3, "yes")]
    assert recorded_items(record | {"response": {"text": "no"}}) == []


@pytest.mark.parametrize("stream", [False, True])
def test_a_raw_response_has_its_headers_but_no_cookie(provider, stream):
    headers = {"x-ratelimit-remaining-tokens": "7", "set-cookie": "a=b"}
    http = httpx2.Client(event_hooks={"response": [lambda response: response.headers.update(headers)]})

    def read(ctx):
        raw = durable(openai.OpenAI(http_client=http)).chat.completions.with_raw_response.create(**ASKED, stream=stream)
        list(raw.parse())
        return [raw.headers.get(name) for name in headers]

    assert in_both_runs(read) == ["7", None]


class Forecast(BaseModel):
    city: str


def forecast(*_):
    return durable(openai.OpenAI()).chat.completions.parse(**ASKED, response_format=Forecast).choices[0].message.parsed.city


def test_the_next_attempt_asks_again_for_a_response_that_did_not_parse(provider):
    provider.script = lambda _: Reply("{}" if len(provider.requests) == 1 else '{"city": "Rome"}')
    task = TaskEnvironment(strict_replay=True)
    with pytest.raises(ValidationError):
        task.run(forecast)
    assert task.run(forecast) == "Rome" and task.cost == provider.charged


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_handled_parsing_error_is_replayed(provider, is_cut):
    provider.script = lambda _: Reply("{}", is_cut=is_cut)

    def read(ctx):
        try:
            return forecast()
        except ValidationError as error:
            return error.errors()[0]["loc"]
        except openai.LengthFinishReasonError as error:
            return error.completion.choices[0].message.content

    assert in_both_runs(read) == ("{}" if is_cut else ("city",)) and len(provider.requests) == 1


def bedrock_frame(event):
    payload = json.dumps({"bytes": base64.b64encode(event.encode()).decode()}).encode()
    headers = b"\x0b:event-type\x07\x00\x05chunk\x0d:message-type\x07\x00\x05event"
    frame = struct.pack(">II", 16 + len(headers) + len(payload), len(headers))
    frame += binascii.crc32(frame).to_bytes(4) + headers + payload
    return frame + binascii.crc32(frame).to_bytes(4)


def test_bedrock_streams(provider):
    def respond(request):
        lines = events.text.splitlines()
        return httpx2.Response(200, content=b"".join(bedrock_frame(one[6:]) for one in lines if one.startswith("data: ")))

    provider.script = lambda _: Reply("Hello there.")
    events = httpx2.post(f"{provider.url}/v1/messages", json=ASKED | {"stream": True})
    http = httpx2.Client(transport=httpx2.MockTransport(respond))
    plain = anthropic.AnthropicBedrock(
        aws_region="x", aws_access_key="a", aws_secret_key="b", base_url=provider.url, http_client=http
    )

    def read(ctx):
        with durable_anthropic(plain).messages.stream(**ASKED) as stream:
            return stream.get_final_text()

    assert in_both_runs(read) == "Hello there."


def test_a_batch_of_embeddings_does_not_fill_the_journal():
    async def embed(live):
        return ModelResult({"data": "x" * 100_000})

    async def read(ctx):
        result = await ModelCalls().run(ModelRequest("text-embedding-3-small", "a", operation="embeddings"), embed)
        return len(result.response["data"]), ctx._state.replay.history.bytes < 10_000

    assert in_both_runs(read) == (100_000, True)


@pytest.mark.parametrize("ending", ["error", "cancel"])
def test_an_unfinished_stream_is_replayed_up_to_its_end(ending):
    async def send(live):
        live.send(1)
        live.send(2)
        if ending == "error":
            raise ConnectionError
        await asyncio.Event().wait()

    async def job(ctx):
        seen, has_both = [], asyncio.Event()

        async def read():
            async for number in ModelCalls().stream(ModelRequest("gpt-4o", "Why?"), send, codec=Codec(int, int)):
                seen.append(await ctx.step("show", str, number))
                if number == 2:
                    has_both.set()

        reader = asyncio.create_task(read())
        await has_both.wait()
        if ending == "cancel":
            reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)
        return seen

    assert in_both_runs(job) == ["1", "2"]
