"""Tests how an agent sends the step records of many tasks together."""

import asyncio
import contextlib

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from taskquorum.agent.attempt.requests import AgentRequests
from taskquorum.client.transport import Credentials, Link


@contextlib.asynccontextmanager
async def recording(answer_batch):
    paths = []

    async def handle(request):
        assert request.headers["Authorization"] == "Bearer secret"
        paths.append(request.path.removeprefix("/prefix/api/v1"))
        body = await request.json()
        return answer_batch(request, body["items"]) if "items" in body else web.json_response(body)

    app = web.Application()
    app.router.add_post("/{path:.*}", handle)
    async with TestServer(app) as server:
        link = Link(str(server.make_url("/prefix")), credentials=Credentials("secret"))
        calls = AgentRequests(link, "a b", print)

        async def record(count):
            sent = (calls.request("POST", f"/tasks/{at}/steps", b'{"epoch":%d}' % at, {}) for at in range(count))
            assert [one["epoch"] for one in await asyncio.gather(*sent)] == list(range(count))
            return paths

        yield record
        calls.steps.close()
        await link.close()


async def test_records_share_a_request_and_a_rejected_one_is_sent_again():
    async with recording(lambda _, items: web.json_response({"items": [*items[:-1], None]})) as record:
        assert await record(1) == ["/tasks/0/steps"]
        assert (await record(50))[1:] == ["/agents/a b/steps", "/tasks/49/steps"]


def chunked(request, items):
    (response := web.json_response({"items": items})).enable_chunked_encoding()
    return response


@pytest.mark.parametrize(
    "answer",
    [
        chunked,
        lambda *_: web.Response(status=404),
        lambda *_: web.Response(text="<html>"),
        lambda *_: web.json_response({"items": []}),
        lambda request, _: request.transport.abort() or web.Response(),
    ],
)
async def test_records_are_sent_singly_after_any_other_response(answer):
    async with recording(answer) as record:
        assert sorted(await record(3)) == ["/agents/a b/steps", *(f"/tasks/{at}/steps" for at in range(3))]
