"""Tests less common forms of HTTP/1.1 requests, and bodies that the server discards or replaces."""

import asyncio
import json

import pytest

from taskquorum_server._http import Request

from .test_http import GET, echo_server, exchange, statuses

EXPECTING = b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"http://node:8080/a%2Fb?c=d", ["node:8080", "/a%2Fb", "c=d"]),
        (b"HTTPS://[::1]/a", ["[::1]", "/a", ""]),
        (b"http://node", ["node", "/", ""]),
        (b"http://node?c=d", ["node", "/", "c=d"]),
    ],
)
async def test_an_absolute_target_is_accepted_and_its_host_replaces_the_header(target: bytes, expected: list[str]) -> None:
    async with echo_server() as echo:
        echo.handle = lambda request: request.answer(
            200, json.dumps([request.headers["host"], request.path, request.query]).encode()
        )
        received = await exchange(echo.port, b"GET %b HTTP/1.1\r\nHost: other\r\n\r\n" % target)
        assert json.loads(received.partition(b"\r\n\r\n")[2]) == expected


async def test_a_pipelined_request_gets_100_continue_after_the_response_before_it() -> None:
    async with echo_server() as echo, asyncio.timeout(10):
        assert echo.server is not None
        echo.handle = echo.wait
        reader, writer = await asyncio.open_connection("127.0.0.1", echo.port)
        writer.write(GET + EXPECTING)
        await echo.has_read(len(GET + EXPECTING))
        echo.clock += 50  # The first request is a long poll, whose duration must not count against the second's timeout.
        echo.server.sweep()
        echo.handle = None
        echo.waiting[0].answer(200, b"first")
        assert statuses(await reader.readuntil(b"Continue\r\n\r\n")) == [200, 100]
        writer.write(b"ab")
        assert statuses(await reader.readuntil(b'"ab"}')) == [200]
        writer.close()


async def test_a_replaced_body_does_not_distort_the_count_of_bytes_in_memory() -> None:
    def grow(request: Request) -> None:
        request.body *= 10
        request.answer(200, b"")

    async with echo_server() as echo:
        echo.handle = grow
        assert statuses(await exchange(echo.port, b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nab")) == [200]
        assert echo.server is not None and echo.server.body_bytes == 0


@pytest.mark.parametrize("cut", [2, 60, 75, 2_000])
async def test_an_h2c_upgrade_offer_is_ignored_wherever_the_bytes_are_split(cut: int) -> None:
    body = b"\r\nUpgrade: h2c\r\n" * 60
    head = b"POST /a HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n"
    sized = head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    chunked = head + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    sent, bodies = (sized + chunked + head + b"\r\n") * 2, []

    def record(request: Request) -> None:
        bodies.append(request.body)
        request.answer(200, b"")

    async with echo_server(head_bytes_max=200) as echo, asyncio.timeout(10):
        echo.handle = record
        reader, writer = await asyncio.open_connection("127.0.0.1", echo.port)
        writer.write(sent[:cut])
        await echo.has_read(cut)
        writer.write(sent[cut:])
        writer.write_eof()
        assert statuses(await reader.read()) == [200] * 6
        assert bodies == [body, body, b""] * 2
        writer.close()


async def test_an_endless_trailer_is_refused() -> None:
    sent = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: " + b"b" * 600_000
    async with echo_server() as echo:
        assert statuses(await exchange(echo.port, sent)) == [431]
