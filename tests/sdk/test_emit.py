"""Checks that tasks still finish and memory stays bounded when servers do not accept the output of `ctx.emit`."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from taskquorum.agent.attempt import output
from taskquorum.agent.attempt.output import OutputSender
from taskquorum.client.transport import Link

KEY = ("task", 1)


@asynccontextmanager
async def sending_to(answer: Callable[[list[dict]], Awaitable[web.Response]]) -> AsyncIterator[OutputSender]:
    async def handle(request: web.Request) -> web.Response:
        return await answer((await request.json())["writes"])

    app = web.Application()
    app.router.add_post("/api/v1/agents/agent/output", handle)
    async with TestServer(app) as server:
        sender = OutputSender(Link(str(server.make_url(""))), "agent", lambda key: key[0] != "over")
        try:
            yield sender
        finally:
            await sender.close()


def taking(seen: list[dict]) -> Callable[[list[dict]], Awaitable[web.Response]]:
    async def answer(writes: list[dict]) -> web.Response:
        seen.extend(writes)
        return web.json_response({"items": [{"status": "ok", "offset": one["offset"] + len(one["text"])} for one in writes]})

    return answer


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FLUSH_S", "REQUEST_S", "PROBE_S"):
        monkeypatch.setattr(output, name, 60.0)


async def test_a_rejection_causes_one_warning_and_no_delay(caplog: pytest.LogCaptureFixture) -> None:
    requests = []

    async def forbidden(writes: list[dict]) -> web.Response:
        requests.append(writes)
        return web.json_response({"status": 403, "code": "forbidden", "detail": "a scope is missing"}, status=403)

    async with sending_to(forbidden) as sender:
        for epoch in range(5):
            sender.emit(("task", epoch), "text")
            assert await sender.flush(("task", epoch), is_whole=True) == 0
            assert not sender.has_output(("task", epoch))
    warnings = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert len(warnings) == len(requests) == 1
    assert warnings[0].startswith("ctx.emit output is being dropped") and "a scope is missing" in warnings[0]


async def test_output_is_sent_again_after_a_malformed_response() -> None:
    seen: list[dict] = []
    malformed = [web.json_response({"items": [{}]})]

    async def answer(writes: list[dict]) -> web.Response:
        return malformed.pop() if malformed else await taking(seen)(writes)

    async with sending_to(answer) as sender, asyncio.timeout(20):
        sender.emit(KEY, "text")
        assert await sender.flush(KEY, is_whole=True) == 0
    assert seen[0]["text"] == "text"


async def test_flushing_output_at_the_end_of_an_attempt_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def leaderless(_: list[dict]) -> web.Response:
        return web.json_response({"status": 503, "code": "no_leader"}, status=503)

    monkeypatch.setattr(output, "FLUSH_S", 0.05)
    async with sending_to(leaderless) as sender:
        sender.emit(KEY, "twelve bytes")
        assert await sender.flush(KEY, is_whole=True) == 12


async def test_a_deferred_write_is_sent_again_and_a_stale_one_is_not() -> None:
    statuses, texts = ["stale_epoch", "deferred", "deferred"], []

    async def answer(writes: list[dict]) -> web.Response:
        texts.append(writes[0]["text"])
        return web.json_response({"items": [{"status": statuses.pop(), "retry_after_ms": 1}]})

    async with sending_to(answer) as sender:
        sender.emit(KEY, "text")
        await sender.flush(KEY, is_whole=True)
    assert texts == ["text"] * 3


async def test_many_attempts_share_the_agents_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "AGENT_BYTES_MAX", 800)
    keys, seen = [("task", epoch) for epoch in range(8)], []
    async with sending_to(taking(seen)) as sender:
        for key in (*keys, ("over", 1)):
            sender.emit(key, "x" * 1_000)
        await asyncio.gather(*(sender.flush(key, is_whole=True) for key in keys))
    sent = [(one["task_id"], one["offset"], one["oldest"], len(one["text"])) for one in seen if one["text"]]
    assert sent == [("task", 900, 900, 100)] * 8


async def test_a_reassigned_attempt_continues_after_its_earlier_output() -> None:
    """If the offset restarted at 0, the leader would skip the new text as a duplicate."""
    seen: list[dict] = []
    async with sending_to(taking(seen)) as sender:
        sender.emit(KEY, "first run")
        sender.drop(KEY)
        sender.emit(KEY, "second run")
        await sender.flush(KEY, is_whole=True)
    assert (seen[0]["offset"], seen[0]["oldest"], seen[0]["text"]) == (9, 9, "second run")


async def test_first_and_last_text_do_not_wait_for_a_batch(monkeypatch):
    for name in ("BATCH_S", "BATCH_MAX_S"):
        monkeypatch.setattr(f"taskquorum.agent.attempt.output.{name}", 3_600)
    received = asyncio.Queue()

    async def answer(writes):
        received.put_nowait([one["text"] for one in writes])
        return web.json_response({"items": [{"status": "ok", "offset": one["size"]} for one in writes]})

    async with sending_to(answer) as sender, asyncio.timeout(30):
        sender.emit(("a", 1), "1", "step", True)
        assert await received.get() == ["1"]
        sender.emit(("a", 1), "2", "step")
        sender.emit(("b", 1), "other")
        assert await received.get() == ["other"]
        sender.emit(("a", 1), "3", "next", True)
        assert await received.get() == ["23"]
        sender.emit(("a", 1), "4", "next")
        assert (await sender.flush(("a", 1), True), await received.get()) == (0, ["4"])


async def test_output_arrives_through_a_proxy_that_chunks_its_responses() -> None:
    seen = []

    async def chunked(writes: list[dict]) -> web.Response:
        response = await taking(seen)(writes)
        response.enable_chunked_encoding()
        return response

    async with sending_to(chunked) as sender:
        for epoch in range(4):
            sender.emit(("task", epoch), "text")
            assert await sender.flush(("task", epoch), is_whole=True) == 0
    assert [write["epoch"] for write in seen] == [0, 1, 1, 2, 3]
