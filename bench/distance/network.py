"""Defines the nodes' ports. As a program, it runs a proxy for each, which delays all bytes by half a round trip."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
from collections import deque
from typing import Final

HOST: Final = "127.0.0.1"
CLIENT_PORTS: Final = (9100, 9101, 9102)
PEER_PORTS: Final = (9110, 9111, 9112)
PROXY_OFFSET: Final = 100
"""A port's proxy listens this much higher."""


async def _pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    loop = asyncio.get_running_loop()
    on_the_way: deque[bytes] = deque()

    def deliver() -> None:
        chunk = on_the_way.popleft()
        if not chunk:
            writer.close()
        elif not writer.is_closing():
            writer.write(chunk)

    with contextlib.suppress(OSError):
        while chunk := await reader.read(1 << 20):
            on_the_way.append(chunk)
            loop.call_later(delay_s, deliver)
    on_the_way.append(b"")
    loop.call_later(delay_s, deliver)


async def _link(port: int, round_trip_s: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await asyncio.sleep(round_trip_s)  # The TCP handshake.
    try:
        far_reader, far_writer = await asyncio.open_connection(HOST, port)
    except OSError:
        writer.close()
        return
    await asyncio.gather(_pipe(reader, far_writer, round_trip_s / 2), _pipe(far_reader, writer, round_trip_s / 2))


async def _serve(round_trip_s: float) -> None:
    ports = (*CLIENT_PORTS, *PEER_PORTS)
    servers = [
        await asyncio.start_server(functools.partial(_link, port, round_trip_s), HOST, port + PROXY_OFFSET) for port in ports
    ]
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    asyncio.run(_serve(float(sys.argv[1])))
