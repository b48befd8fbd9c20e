"""A client logs why its stream was refused."""

from aiohttp import web

from taskquorum import AsyncClient

from .test_link import answering


async def test_a_refused_stream_logs_the_reason_once_and_keeps_trying(caplog):
    refusals = [{"status": 429, "code": "busy", "detail": "too many streams"}] * 3

    async def crowded(request):
        if refusals:
            return web.json_response(refusals.pop(), status=429, content_type="application/problem+json")
        return web.Response(text='id: 1\ndata: {"type": "end"}\n\n', content_type="text/event-stream")

    async with answering(crowded) as address, AsyncClient(f"http://{address}", timeout_s=0.01) as client:
        assert [event.type async for event in client.follow("task")] == ["end"]
    [warning] = [record.getMessage() for record in caplog.records if record.name == "taskquorum.client"]
    assert "was refused" in warning
    assert "too many streams" in warning
