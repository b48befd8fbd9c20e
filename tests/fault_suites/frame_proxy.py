"""A proxy between nodes that delays, drops, duplicates, reorders and corrupts whole transport frames.

TCP never does this on a live connection, but a broken network card, a middlebox or a bug in the framing code could. A corrupt
frame must fail its checksum and close the stream. The protocols above the transport must survive late, missing, duplicated and
reordered messages.

The proxy sits in front of a node's Raft port, and the other nodes connect to `front(port)` instead. A node only sends on streams
that it opened, so faults are injected into that direction. The accepting node's only frame, its Hello, passes unchanged.
"""

import asyncio
import contextlib
import random
import struct
from dataclasses import dataclass

from tests.support.proxy import CHUNK_BYTES, LoopbackProxy, Stream

HEADER_BYTES = 12
# Maximum number of queued frames per stream. A full queue applies backpressure to the sender.
QUEUE_FRAMES = 1024
# A frame that is held back for reordering is sent after this delay if no other frame arrives.
REORDER_S = 0.05


@dataclass(frozen=True)
class FrameFaults:
    """The probability of each fault per frame, and the range of the delay in milliseconds. By default there are no faults."""

    delay_ms: tuple[float, float] = (0.0, 0.0)
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0


NO_FAULTS = FrameFaults()


class FrameCutter:
    """Splits a byte stream into frames. A frame is a 4-byte little-endian length, 8 more header bytes and the payload."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Adds data to the buffer and returns the frames that are now complete."""
        self._buffer += data
        frames = []
        while len(self._buffer) >= HEADER_BYTES:
            (length,) = struct.unpack_from("<I", self._buffer)
            if len(self._buffer) < HEADER_BYTES + length:
                break
            frames.append(bytes(self._buffer[: HEADER_BYTES + length]))
            del self._buffer[: HEADER_BYTES + length]
        return frames


class FaultInjector:
    """Chooses the faults for each frame of one stream."""

    def __init__(self, seed: int) -> None:
        self._choice = random.Random(seed)
        self._first = True
        self.held: bytes | None = None

    def pass_on(self, frame: bytes, faults: FrameFaults) -> list[bytes]:
        """Returns the frames to send now, in order.

        A frame that is being reordered stays in `held` until the next call. The stream's first frame (Hello) is never changed.
        """
        if self._first or faults == NO_FAULTS:
            self._first = False
            return [*self.release(), frame]
        draw = self._choice.random
        if draw() < faults.drop:
            return []
        if draw() < faults.corrupt:
            at = self._choice.randrange(4, len(frame))
            frame = frame[:at] + bytes([frame[at] ^ (1 << self._choice.randrange(8))]) + frame[at + 1 :]
        out = [frame, frame] if draw() < faults.duplicate else [frame]
        if self.held is None and draw() < faults.reorder:
            self.held = out.pop()
            return out
        return out + self.release()

    def delay_s(self, faults: FrameFaults) -> float:
        return self._choice.uniform(*faults.delay_ms) / 1000

    def release(self) -> list[bytes]:
        """Returns the frame that was held back for reordering, if there is one."""
        held, self.held = self.held, None
        return [] if held is None else [held]


class FrameProxy(LoopbackProxy):
    """A proxy that injects faults into frames. `faults` can be changed at any time and applies to all later frames."""

    def __init__(self, seed: int) -> None:
        self.faults = NO_FAULTS
        self.frames = 0
        self._seed = seed
        self._streams = 0
        super().__init__("frame-proxy")

    async def _link(self, near: Stream, far: Stream) -> None:
        (reader, writer), (far_reader, far_writer) = near, far
        self._streams += 1
        injector = FaultInjector(self._seed * 100_000 + self._streams)
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(QUEUE_FRAMES)
        parts = [self._read(reader, queue, injector), self._write(far_writer, queue, injector), self._back(far_reader, writer)]
        tasks = [asyncio.create_task(part) for part in parts]
        # Close the whole stream when either direction finishes or the proxy is closed.
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        for end in (writer, far_writer):
            end.transport.abort()

    async def _read(
        self, reader: asyncio.StreamReader, queue: asyncio.Queue[tuple[float, bytes]], injector: FaultInjector
    ) -> None:
        cutter, due = FrameCutter(), 0.0
        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                for frame in cutter.feed(chunk):
                    # Delays must not reorder frames. Only the `reorder` fault does that.
                    due = max(due, self.loop.time() + injector.delay_s(self.faults))
                    self.frames += 1
                    for passed in injector.pass_on(frame, self.faults):
                        await queue.put((due, passed))

    async def _write(
        self, writer: asyncio.StreamWriter, queue: asyncio.Queue[tuple[float, bytes]], injector: FaultInjector
    ) -> None:
        with contextlib.suppress(OSError):
            while True:
                try:
                    due, frame = await asyncio.wait_for(queue.get(), REORDER_S)
                except TimeoutError:
                    for frame in injector.release():
                        writer.write(frame)
                    continue
                if (ahead := due - self.loop.time()) > 0:
                    await asyncio.sleep(ahead)
                writer.write(frame)
                await writer.drain()

    async def _back(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                writer.write(chunk)
                await writer.drain()
