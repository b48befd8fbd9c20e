"""Tests the repair of asyncio in `tests/conftest.py`. It is here because the SDK's tests also run on the newest Python."""

import asyncio
import gc
import socket
import sys

import pytest


@pytest.mark.parametrize("loop_iterations", range(5))
def test_a_server_can_close_while_it_accepts_a_connection(loop_iterations, monkeypatch):
    async def connect_and_close():
        server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0)
        with socket.create_connection(server.sockets[0].getsockname()):
            for _ in range(loop_iterations):
                await asyncio.sleep(0)
            server.close()
            await asyncio.sleep(0.01)

    errors = []
    monkeypatch.setattr(sys, "unraisablehook", lambda unraisable: errors.append(unraisable.exc_value))
    asyncio.run(connect_and_close())
    gc.collect()
    assert errors == []
