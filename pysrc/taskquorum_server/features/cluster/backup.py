"""A backup of the state as one stream of bytes: created and read on a worker thread, sent as fast as the client reads it."""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from typing import Any, Final

import msgspec

from taskquorum.errors import UnavailableError
from taskquorum_server._http import Stream
from taskquorum_server.http.call import LOG, Call
from taskquorum_server.node.node import guarded
from taskquorum_server.node.protocol import NativeBackup

OCTETS: Final = b"application/octet-stream"


def backup(call: Call) -> None:
    """The state of this node at one revision, at least as new as every write acknowledged before."""
    call.read(lambda: call.audit(lambda: _create(call)))


def _create(call: Call) -> None:
    client_left = False

    def on_gone() -> None:
        nonlocal client_left
        client_left = True

    def on_made(future: Future[NativeBackup]) -> None:
        error = future.exception()
        if error is not None:
            if not client_left:
                call.fail(UnavailableError(str(error), code="no_backup", retry_after_s=5))
            return
        if client_left:
            call.services.loop.run_in_executor(None, future.result().close)
        else:
            guarded(lambda: _BackupStream(call, future.result()).begin(), call.fail)

    call.request.on_gone = on_gone
    call.services.loop.run_in_executor(None, call.services.state.backup).add_done_callback(on_made)


class _BackupStream:
    """One client's backup. The copy on the disk goes when the stream ends, however it ends."""

    def __init__(self, call: Call, native: NativeBackup) -> None:
        self._call = call
        self._native = native
        self._stream: Stream | None = None
        self._reading = False

    def begin(self) -> None:
        """Starts the answer."""
        manifest = msgspec.json.decode(self._native.manifest())
        extra = b"Taskquorum-Revision: %d\r\nTaskquorum-Backup-Bytes: %d\r\n" % (manifest["revision"], manifest["bytes"])
        self._stream = self._call.stream(OCTETS, extra)
        self._call.request.on_gone = self.end
        self._stream.on_drain = self._pump
        self._call.services.streams.add(self)
        self._pump()

    def end(self) -> None:
        """Ends the stream; the reader detects an incomplete backup."""
        self._call.services.streams.discard(self)
        self._on_worker(self._native.close)
        if self._stream is not None:
            self._stream.end()
            self._stream = None

    def _on_worker(self, function: Callable[[], Any]) -> Future[Any]:
        return self._call.services.loop.run_in_executor(None, function)

    def _pump(self) -> None:
        stream = self._stream
        if stream is not None and stream.open and stream.writable and not self._reading:
            self._reading = True
            self._on_worker(self._native.read).add_done_callback(self._on_read)

    def _on_read(self, future: Future[bytes]) -> None:
        self._reading = False
        error = future.exception()
        if error is not None:
            LOG.error("backup aborted, the client gets an incomplete file: %s", error)
        chunk = b"" if error is not None else future.result()
        if self._stream is None:
            return
        if not chunk:
            self.end()
            return
        self._stream.send(chunk)
        self._pump()
