"""A TCP proxy that delays every byte by a fixed time in each direction, for links between nodes."""

import asyncio
import contextlib
import re
import threading

CHUNK_BYTES = 1 << 18
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class LoopbackProxy:
    """Base class for TCP proxies on loopback. It runs an event loop on a background thread."""

    def __init__(self, name: str) -> None:
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, name=name, daemon=True)
        self.thread.start()

    def front(self, port: int) -> int:
        """Opens and returns a new port whose connections are forwarded to `port`."""

        async def serve() -> int:
            server = await asyncio.start_server(lambda r, w: self._serve(r, w, port), "127.0.0.1", 0)
            return int(server.sockets[0].getsockname()[1])

        return asyncio.run_coroutine_threadsafe(serve(), self.loop).result(10)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.close()
            return
        # `close` cancels open connections. Without this, asyncio would log each cancellation as a failed callback.
        with contextlib.suppress(asyncio.CancelledError):
            await self._link((reader, writer), (far_reader, far_writer))

    async def _link(self, near: Stream, far: Stream) -> None:
        """Forwards one connection until it closes."""
        raise NotImplementedError

    def close(self) -> None:
        """Closes all connections and stops the thread."""

        async def end() -> None:
            tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(end(), self.loop).result(10)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(5)
        self.loop.close()


class DelayProxy(LoopbackProxy):
    """Delays all data by `delay_ms` in both directions."""

    def __init__(self, delay_ms: float) -> None:
        self.delay_s = delay_ms / 1000
        super().__init__("delay-proxy")

    async def _link(self, near: Stream, far: Stream) -> None:
        await asyncio.gather(self._pipe(near[0], far[1]), self._pipe(far[0], near[1]))

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Writes each chunk `delay_s` after it was read, in order. Closes the writer when the reader reaches its end."""
        late: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(4096)

        async def fill() -> None:
            while chunk := await reader.read(CHUNK_BYTES):
                await late.put((self.loop.time() + self.delay_s, chunk))

        async def empty() -> None:
            while True:
                due, chunk = await late.get()
                if (ahead := due - self.loop.time()) > 0:
                    await asyncio.sleep(ahead)
                writer.write(chunk)
                await writer.drain()

        emptying = asyncio.create_task(empty())
        with contextlib.suppress(OSError):
            await fill()
            await asyncio.sleep(self.delay_s)
        emptying.cancel()
        with contextlib.suppress(OSError, asyncio.CancelledError):
            await emptying
        writer.close()


class CutProxy(LoopbackProxy):
    """Forwards the links between nodes, and silently drops everything to and from the nodes in `cut`.

    For each pair of names in `misdirected`, the first node cannot connect to the second, as with an outdated DNS entry.
    """

    def __init__(self):
        self.cut = set()
        self.misdirected = set()
        self._names = {}
        super().__init__("cut-proxy")

    def address(self, name, port):
        """Returns the address at which the other nodes reach this node. Pass it to `Cluster` as `raft_address`."""
        self._names[port] = name
        return f"127.0.0.1:{self.front(port)}"

    async def _link(self, near, far):
        ends = {self._names[far[1].get_extra_info("peername")[1]]}
        await asyncio.gather(self._pipe(ends, near[0], far[1]), self._pipe(ends, far[0], near[1]))

    async def _pipe(self, ends, reader, writer):
        has_dropped = False
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while chunk := await reader.read(CHUNK_BYTES):
                # A connection starts with a greeting, whose first name is that of the node that connects.
                if len(ends) == 1 and (name := re.search(rb"node-\d", chunk)):
                    if (name[0].decode(), *ends) in self.misdirected:
                        return
                    ends.add(name[0].decode())
                if ends & self.cut:
                    has_dropped = True
                elif has_dropped:
                    return
                else:
                    writer.write(chunk)
                    await writer.drain()
