"""Tests the shortcuts with which an agent reads the streams of models."""

import asyncio
import json
from types import SimpleNamespace

import httpx2
import pytest

from taskquorum.common.surrogates import whole_characters
from taskquorum.integrations.models import record_model_calls, requests
from taskquorum.integrations.models.apis.openai import CHAT
from taskquorum.integrations.models.exchanges import Exchange
from taskquorum.integrations.models.fair_reads import PIECES_MAX, fair_reads
from taskquorum.integrations.models.server_events import ServerEvents
from taskquorum.integrations.openai import durable
from taskquorum.integrations.openai.chat import ChatCompletions
from tests.integrations.test_model_budgets import mocked, run


def test_busy_streams_take_turns_in_short_iterations():
    pieces = []
    counts = []

    async def read(stream):
        reads = fair_reads(asyncio.get_running_loop())
        for _ in range(100):
            if (admission := reads.admit()) is not None:
                await admission
            pieces.append(stream)

    async def main():
        readers = [asyncio.create_task(read(stream)) for stream in range(10)]
        for _ in range(1_000):
            before = len(pieces)
            await asyncio.sleep(0)
            readers[5].cancel()
            counts.append(len(pieces) - before)

    asyncio.run(main())
    assert (len(pieces), max(counts)) == (900, PIECES_MAX)
    assert len(set(pieces[: 11 * PIECES_MAX])) == 9


def chunk(text, **choice):
    return {"id": "1", "choices": [{"index": 0, "delta": {"content": text}, "finish_reason": None, **choice}], "usage": None}


@pytest.mark.parametrize(
    "other",
    [
        chunk("ü"),
        chunk(""),
        chunk("c", index=1),
        chunk("c", finish_reason="length"),
        chunk("c", logprobs={"content": [{"token": "c"}]}),
        chunk("c", delta={"content": "c", "reasoning": "r"}),
        chunk("c") | {"usage": {"prompt_tokens": 1, "completion_tokens": 3}},
        chunk("c") | {"citations": ["source"]},
    ],
)
def test_the_shortcut_for_plain_text_changes_no_result(other, monkeypatch):
    def read():
        endpoint = ChatCompletions({})
        exchange = Exchange(CHAT, "", {})
        exchange.is_stream = True
        events = [chunk("a"), chunk("b" * 40), other, chunk("d")]
        texts = list(map(endpoint.add, events))
        exchange.feed("".join(f"data: {json.dumps(event)}\n\n" for event in events).encode())
        return texts, endpoint.response, exchange.stop_reasons, exchange.received_tokens, exchange.reading()

    with_shortcut = read()
    for module in ("models.exchanges", "openai.chat"):
        monkeypatch.setattr(f"taskquorum.integrations.{module}.plain_text", lambda _: None)
    assert with_shortcut == read()


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("taskquorum.integrations.models.fair_reads.monotonic", lambda: clock.now)
    return clock


async def test_streams_keep_up_beside_work_that_blocks_the_loop(clock):
    reads = fair_reads(asyncio.get_running_loop())

    async def stream():
        for _ in range(500):
            if (admission := reads.admit()) is not None:
                await admission

    streams = asyncio.gather(*(stream() for _ in range(20)))
    while not streams.done():
        clock.now += 0.05
        await asyncio.sleep(0)
    assert clock.now < 5


@pytest.mark.parametrize("newline", [b"\n", b"\r", b"\r\n"])
@pytest.mark.parametrize("size", [1, 2, 7, 1_000])
def test_events_survive_any_line_ending_and_any_cut(newline, size):
    lines = [b'data: {"a":', b": comment", b'data: {"b": 1}', b"data: }", b"", b"data: ping", b"data: {}"]
    lines += [b'data: {"c": 2}', b"data: {", b'data: "d": 3}']
    stream = newline.join(lines)
    parser = ServerEvents()
    events = [event for at in range(0, len(stream), size) for event in parser.feed(stream[at : at + size])]
    assert events + parser.end() == [{"a": {"b": 1}}, {"c": 2}, {"d": 3}]


@pytest.mark.parametrize(("pieces", "indent"), [(["a", "b"], 1), (["\ud83d", "\ude00"], None)])
@pytest.mark.parametrize("is_wrapped", [True, False])
def test_an_unusual_stream_is_recorded_and_charged_its_usage(pieces, indent, is_wrapped, request):
    last = [chunk("", finish_reason="stop"), {"choices": [], "usage": {"prompt_tokens": 100, "completion_tokens": 50}}]
    texts = [json.dumps(event, indent=indent).replace("\n", "\ndata: ") for event in [*map(chunk, pieces), *last]]
    body = "".join(f"data: {text}\n\n" for text in texts)
    client = mocked(lambda _: httpx2.Response(200, text=body, headers={"content-type": "text/event-stream"}))
    if is_wrapped:
        client = durable(client)
    else:
        request.addfinalizer(requests.recorders.clear)
        record_model_calls()

    async def work(ctx):
        stream = await client.chat.completions.create(model="gpt-4o", messages=[], stream=True)
        return [event.choices[0].delta.content async for event in stream] == [*pieces, ""]

    assert run(work, 1_000_000) == (True, 750, [])


def test_half_a_character_waits_for_the_next_piece():
    assert whole_characters("é\ud83d") == ("é", "\ud83d")
    assert whole_characters("\ud83d\ude00!") == ("😀!", "")
