"""Tests the bound on the responses that clients have not read, over real sockets with and without TLS."""

import asyncio
import ssl

import pytest
import uvloop

from taskquorum_server._http import Limits, Server
from tests.support.kubernetes_cluster import _write_certificate

BODY = b"x" * (16 << 20)


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("connection", ["keep-alive", "close"])
def test_slow_readers_cost_only_their_own_tenant(has_tls, connection, tmp_path):
    serving = trusting = None
    if has_tls:
        certificate, key = _write_certificate(tmp_path)
        serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=certificate)
        serving.load_cert_chain(certificate, key)

    async def scenario():
        had_room, clients = asyncio.Queue(), []

        def dispatch(request):
            request.owner = request.path
            had_room.put_nowait(request.has_room)
            request.answer(200, b"x" * len(BODY))

        async def ask(tenant):
            clients.append(await asyncio.open_connection(*listening.sockets[0].getsockname(), ssl=trusting))
            clients[-1][1].write(f"GET /{tenant} HTTP/1.1\r\nHost: x\r\nConnection: {connection}\r\n\r\n".encode())
            return await had_room.get()

        server = Server(lambda _: 0, dispatch, lambda *_: b"", lambda: 0.0, Limits())
        server.backlog.bytes_max = 5 * len(BODY)
        listening = await asyncio.get_running_loop().create_server(server.protocol, "127.0.0.1", 0, ssl=serving)
        assert [await ask(tenant) for tenant in "baaaaaaac"] == [True] * 3 + [False] * 5 + [True]
        assert server.backlog.total == 7 * len(BODY)
        bodies = await asyncio.gather(*(reader.readexactly(len(BODY)) for reader, _ in clients), return_exceptions=True)
        assert [isinstance(one, bytes) for one in bodies] == [True, False, False] + [True] * 6
        while server.backlog.total:
            server.sweep()
            await asyncio.sleep(0.01)
        for _, writer in clients:
            writer.transport.abort()
        while server.open_connections:
            await asyncio.sleep(0.01)
        listening.close()

    uvloop.run(asyncio.wait_for(scenario(), 60))


def test_a_body_that_responses_share_counts_once_until_the_last_is_read():
    async def scenario():
        answered = asyncio.Queue()

        def dispatch(request):
            request.owner = request.path
            answered.put_nowait(request.has_room)
            request.answer(200, [b"<", b"", BODY, b">"])

        async def read(reader):
            assert b"Content-Length: %d\r\n" % (len(BODY) + 2) in await reader.readuntil(b"\r\n\r\n")
            assert await reader.readexactly(len(BODY) + 2) == b"<%b>" % BODY
            server.sweep()
            return server.backlog.total // len(BODY)

        server = Server(lambda _: 0, dispatch, lambda *_: b"", lambda: 0.0, Limits())
        server.backlog.bytes_max = 5 * len(BODY)
        listening = await asyncio.get_running_loop().create_server(server.protocol, "127.0.0.1", 0)
        clients = []
        for tenant in "aaaaaaaab":
            clients.append(await asyncio.open_connection(*listening.sockets[0].getsockname()))
            clients[-1][1].write(f"GET /{tenant} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            assert await answered.get()
        assert [await read(reader) for reader, _ in clients] == [2] * 7 + [1, 0]
        assert server.backlog.total == 0
        for _, writer in clients:
            writer.transport.abort()
        while server.open_connections:
            await asyncio.sleep(0.01)
        listening.close()

    uvloop.run(asyncio.wait_for(scenario(), 60))
