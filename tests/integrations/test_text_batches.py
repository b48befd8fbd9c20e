"""A busy agent handles streamed text in batches. Replies, costs and replays stay the same."""

import asyncio
import threading
import time

import agents
import httpx2
import pydantic_ai
import pytest
from anthropic import AsyncAnthropic
from langchain.agents import create_agent
from langchain_openai import ChatOpenAI
from openai import AsyncOpenAI

from taskquorum.integrations import anthropic, langchain, openai, openai_agents
from taskquorum.integrations.models import batch_clock, text_batches
from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn
from taskquorum.testing import replay
from tests.integrations import wire_formats
from tests.integrations.fake_provider import Reply
from tests.support.replaying import HOUR, Site, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("durable_runs")

DATA = {"message": {"id": "1", "role": "user", "parts": [{"type": "text", "text": "Hello"}]}}
TEXT = " ".join(f"w{number}." for number in range(40))
ADAPTERS = ["chat", "responses", "anthropic", "pydantic-ai", "openai-agents", "langchain"]


@pytest.fixture
def site(cluster, provider):
    provider.script = lambda request: Reply(TEXT)
    provider.before_event = lambda event: time.sleep(0.002)
    made = Site(cluster, is_strict=True)
    yield made
    made.close()


@pytest.fixture
def busy(monkeypatch):
    monkeypatch.setattr(batch_clock, "STREAMS_MIN", 1)
    monkeypatch.setattr(batch_clock, "batch_s", lambda count: HOUR)


class Gate:
    """Holds the provider's streams before the event that has a word."""

    def __init__(self, provider, word):
        self.arrivals = []
        self.opened = threading.Event()
        self._word = word.encode()
        provider.before_event = self._before

    def _before(self, event):
        time.sleep(0.002)
        if self._word in event and not self.opened.is_set():
            self.arrivals.append(event)
            self.opened.wait(60)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.opened.set()


def turn_of(adapter, **options):
    async def loop(turn):
        client = anthropic.durable(AsyncAnthropic()) if adapter == "anthropic" else openai.durable(AsyncOpenAI(), **options)
        async with client:
            if adapter == "responses":
                await turn.respond(client.responses.create(model="gpt-4o", input=turn.messages, stream=True))
            else:
                create = client.messages.create if adapter == "anthropic" else client.chat.completions.create
                await turn.respond(create(model="gpt-4o", messages=turn.messages, max_tokens=999, stream=True))

    async def chat(ctx, data):
        if adapter == "pydantic-ai":
            return await chat_turn(ctx, data, pydantic_agent)
        if adapter == "openai-agents":
            model = agents.OpenAIResponsesModel("gpt-4o", AsyncOpenAI())
            return await openai_agents.chat_turn(ctx, data, agents.Agent("helper", model=model))
        if adapter == "langchain":
            agent = create_agent(ChatOpenAI(model="gpt-4o"), middleware=[langchain.DurableMiddleware()])
            return await langchain.chat_turn(ctx, data, agent)
        if adapter == "anthropic":
            return await anthropic.chat_turn(ctx, data, loop)
        return await openai.chat_turn(ctx, data, loop, api=adapter)

    pydantic_agent = pydantic_ai.Agent("openai-chat:gpt-4o", capabilities=[TaskquorumDurability(stream=True, **options)])
    return chat


def start(site, chat, name=""):
    return site.submit(chat, DATA, session=site.prefix + name, max_cost="1 USD")


def follow(site, task_id):
    """Returns a list that receives the pieces of text which the page gets."""
    pieces = []

    def read():
        pieces.extend(event.text for event in site.client.follow(task_id) if event.text)

    threading.Thread(target=read, daemon=True).start()
    return pieces


def outcome(site, task_id):
    return site.finish(task_id).result["parts"], site.client.cost(task_id)["total"]


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_the_reply_and_its_cost_are_the_same_in_batches(site, request, adapter):
    chat = turn_of(adapter)
    plain = outcome(site, start(site, chat, "plain"))
    request.getfixturevalue("busy")
    task_id = start(site, chat, "batched")
    assert outcome(site, task_id) == plain
    assert plain[0][0]["text"] == TEXT
    pieces = [event.text for event in site.client.follow(task_id)]
    assert "".join(pieces) == TEXT
    report = replay(site.client.history(task_id), chat)
    report.check()
    assert report.result["parts"] == plain[0]


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_a_stop_keeps_and_charges_the_text_that_has_arrived(site, provider, request, monkeypatch, adapter):
    chat = turn_of(adapter)
    arrived = TEXT.partition(" w30.")[0]

    def stopped(name, is_ready):
        with Gate(provider, "w30.") as gate:
            task_id = start(site, chat, name)
            pieces = follow(site, task_id)
            until(lambda: gate.arrivals and is_ready("".join(pieces)), "the page has its text")
            site.client.cancel(task_id)
            return task_id, outcome(site, task_id)

    _, plain = stopped("plain", lambda shown: shown == arrived)
    request.getfixturevalue("busy")
    monkeypatch.setattr(text_batches, "QUIET_S", HOUR)
    task_id, batched = stopped("batched", lambda shown: shown == "w0.")
    assert batched == plain
    assert batched[0][0]["text"] == arrived
    replay(site.client.history(task_id), chat).check()


def test_a_stop_keeps_the_text_behind_a_keep_alive(site, provider, busy, monkeypatch):
    def with_pings(response, body):
        for number, event in enumerate(wire_formats.messages_events(response, body)):
            yield from [event, b": keep-alive\n\n"] if number % 9 == 0 else [event]

    monkeypatch.setitem(wire_formats.EVENTS, "messages", with_pings)
    monkeypatch.setattr(text_batches, "QUIET_S", HOUR)
    with Gate(provider, "w30.") as gate:
        task_id = start(site, turn_of("anthropic"))
        until(lambda: gate.arrivals, "the provider has sent 30 words")
        site.client.cancel(task_id)
        assert outcome(site, task_id)[0][0]["text"] == TEXT.partition(" w30.")[0]


def test_the_option_turns_batches_off(site, provider, busy):
    with Gate(provider, "w30."):
        pieces = follow(site, start(site, turn_of("chat", batch_text=False)))
        until(lambda: "".join(pieces).endswith("w29."), "the page has all text so far")


def test_thinking_tags_stay_apart_from_the_text(site, monkeypatch, request):
    pieces = ["<think>", "Let", " me", " see.", "</think>", "\n\n", "It", " is", " 3", " <", " 4."]
    monkeypatch.setattr(wire_formats, "_pieces", lambda text: pieces)
    chat = turn_of("pydantic-ai")
    plain, _ = outcome(site, start(site, chat, "plain"))
    request.getfixturevalue("busy")
    assert outcome(site, start(site, chat, "batched"))[0] == plain
    assert [(part["type"], part["text"].strip()) for part in plain] == [("reasoning", "Let me see."), ("text", "It is 3 < 4.")]


def test_a_broken_stream_keeps_the_text_before_the_break(site, provider, request):
    chat = turn_of("chat")
    provider.cut_off()
    plain = outcome(site, start(site, chat, "plain"))
    request.getfixturevalue("busy")
    provider.cut_off()
    assert outcome(site, start(site, chat, "batched")) == plain
    assert plain[0][0]["text"].startswith("w0. w1. w2.")


class WithoutSocket(httpx2.AsyncHTTPTransport):
    async def handle_async_request(self, request):
        response = await super().handle_async_request(request)
        del response.extensions["network_stream"]
        return response


async def deltas(client, count=None):
    found = []
    async with await client.chat.completions.create(model="gpt-4o", messages=[], stream=True) as stream:
        async for chunk in stream:
            found += [choice.delta.content for choice in chunk.choices if choice.delta.content]
            if len(found) == count:
                break
    return found


@pytest.mark.parametrize("transport", [httpx2.AsyncHTTPTransport, WithoutSocket])
def test_outside_a_turn_batches_are_opt_in(site, busy, transport):
    async def ask(ctx, options):
        async with openai.durable(AsyncOpenAI(http_client=httpx2.AsyncClient(transport=transport())), **options) as client:
            return [await deltas(client), await deltas(client)]

    assert [len(found) for found in result_of(site.run(ask, {}))] == [40, 40]
    for found in result_of(site.run(ask, {"batch_text": True})):
        assert found[0] == "w0."
        assert "".join(found) == TEXT
        assert len(found) < 40


class LimitedBody(httpx2.AsyncByteStream):
    def __init__(self, body):
        self._body = body

    async def __aiter__(self):
        async with asyncio.timeout(1):
            async for data in self._body:
                yield data

    async def aclose(self):
        await self._body.aclose()


class WithDeadline(httpx2.AsyncHTTPTransport):
    async def handle_async_request(self, request):
        response = await super().handle_async_request(request)
        response.stream = LimitedBody(response.stream)
        return response


def test_a_deadline_in_the_transport_ends_the_reply_without_another_attempt(site, provider, busy):
    async def loop(turn):
        async with openai.durable(AsyncOpenAI(http_client=httpx2.AsyncClient(transport=WithDeadline())), retry=1) as client:
            await turn.respond(client.chat.completions.create(model="gpt-4o", messages=turn.messages, stream=True))

    async def chat(ctx, data):
        return await openai.chat_turn(ctx, data, loop)

    with Gate(provider, "w30."):
        task = site.finish(start(site, chat))
    assert (task.status, task["attempts"], len(provider.requests)) == ("completed", 1, 1)
    assert task.result["metadata"]["ended"] == "failed"


def test_a_stream_that_is_closed_in_a_batch_leaves_nothing_running(site, provider, monkeypatch):
    monkeypatch.setattr(batch_clock, "STREAMS_MIN", 1)

    def readers():
        return [task for task in asyncio.all_tasks() if "TextBatches" in repr(task) or "BatchClock" in repr(task)]

    async def ask(ctx, data):
        async with openai.durable(AsyncOpenAI(), batch_text=True) as client:
            found = await deltas(client, 2)
        async with asyncio.timeout(10):
            while readers():
                await asyncio.sleep(0.01)
        return found

    with Gate(provider, "w30."):
        assert TEXT.startswith("".join(result_of(site.run(ask))))


def test_a_busy_agent_keeps_every_page_up_to_date(site, provider):
    chat = turn_of("chat")
    site.serve(chat, slots=40)
    with Gate(provider, "w30.") as gate:
        task_ids = [start(site, chat, str(number)) for number in range(batch_clock.STREAMS_MIN + 4)]
        pages = [follow(site, task_id) for task_id in task_ids]
        until(lambda: all("".join(page).endswith("w29.") for page in pages), "the pages have all text so far")
        gate.opened.set()
        assert {outcome(site, task_id)[0][0]["text"] for task_id in task_ids} == {TEXT}
