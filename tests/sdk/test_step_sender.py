"""Tests how an agent sends the step records of many tasks together."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from taskquorum.agent.attempt.step_sender import BATCH_BYTES, StepSender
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
        sender = StepSender(link, "a b")

        async def send(task_id, body):
            response = asyncio.Future()
            sender.add(SimpleNamespace(task_id=task_id, take_records=lambda: body, on_response=response.set_result))
            return (found := await response) and found["epoch"]

        async def record(count, padding=0):
            bodies = [b'{"epoch":%d%b}' % (at, b" " * padding) for at in range(count)]
            return await asyncio.gather(*(send(str(at), body) for at, body in enumerate(bodies))), paths

        yield record
        sender.close()
        await link.close()


async def test_records_share_a_request_and_a_rejected_or_large_one_goes_back_to_its_journal():
    async with recording(lambda _, items: web.json_response({"items": [*items[:-1], None]})) as record:
        assert await record(1) == ([0], ["/tasks/0/steps"])
        assert await record(50) == ([*range(49), None], paths := ["/tasks/0/steps", "/agents/a b/steps"])
        assert await record(1, BATCH_BYTES) == ([None], paths)


async def test_records_do_not_wait_for_the_responses_to_earlier_ones():
    arrivals = asyncio.Queue()

    async def never_respond(request):
        arrivals.put_nowait(request.path)
        await asyncio.Future()

    app = web.Application()
    app.router.add_post("/{path:.*}", never_respond)
    async with TestServer(app) as server:
        link = Link(str(server.make_url("")))
        sender = StepSender(link, "a")
        for task_id in "abcde":
            sender.add(SimpleNamespace(task_id=task_id, take_records=lambda: b"{}", on_response=print))
            assert await asyncio.wait_for(arrivals.get(), 5) == f"/api/v1/tasks/{task_id}/steps"
        sender.close()
        await link.close()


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
async def test_records_go_back_to_their_journals_for_a_while_after_any_other_response(answer):
    async with recording(answer) as record:
        for _ in range(2):
            assert await record(3) == ([None] * 3, ["/agents/a b/steps"])
