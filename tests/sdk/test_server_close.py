"""Tests the repair of asyncio in `tests/conftest.py`. It is here because the SDK's tests also run on the newest Python."""

import asyncio
import gc
import socket
import sys


def test_a_server_can_close_while_it_accepts_a_connection(monkeypatch):
    """asyncio can wake a closed server twice, which raises an error. That needs exact timing, so the test closes the server after
    0 to 4 loop iterations.
    """

    async def connect_and_close(loop_iterations):
        server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
        with socket.create_connection(server.sockets[0].getsockname()):
            for _ in range(loop_iterations):
                await asyncio.sleep(0)
            server.close()
            await asyncio.sleep(0.01)

    errors = []
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: errors.append(unraisable.exc_value))
    for loop_iterations in range(5):
        asyncio.run(connect_and_close(loop_iterations))
    gc.collect()
    assert errors == []
