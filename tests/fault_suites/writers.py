"""Base class for clients that write continuously from an event loop on a background thread."""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import Self

import orjson

from tests.fault_suites.ledger import OP_LABEL, Ledger
from tests.support.wire import Connection


class Writers(ABC):
    """Runs writing clients on a background thread for the duration of a `with` block.

    `run` is the task type, and `ledger` records the sent and acknowledged writes. If the clients failed, leaving the block
    re-raises their exception, unless another exception is already propagating.
    """

    def __init__(self, run: str, thread: str) -> None:
        self.run = run
        self.ledger = Ledger()
        # Notified after every request whose outcome a caller may be waiting for.
        self._told = threading.Condition()
        self._loop = asyncio.new_event_loop()
        self._work: asyncio.Task[None] | None = None
        self._began = threading.Event()
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._main, name=thread, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        self._began.wait(10)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        # The loop is already closed if the clients have exited.
        with suppress(RuntimeError):
            if self._work is not None:
                self._loop.call_soon_threadsafe(self._work.cancel)
        self._thread.join(30)
        if self._failure is not None and kind is None:
            raise self._failure

    def wait(self, condition: Callable[[], bool], what: str, timeout_s: float) -> None:
        """Waits until `condition` is true, checking it after every request. Raises TimeoutError after `timeout_s`."""
        with self._told:
            if not self._told.wait_for(condition, timeout_s):
                raise TimeoutError(f"timed out after {timeout_s:g} s waiting for: {what}")

    def _main(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._work = self._loop.create_task(self._clients())
        self._began.set()
        try:
            self._loop.run_until_complete(self._work)
        except asyncio.CancelledError:
            pass
        except BaseException as error:  # noqa: BLE001 — handed to the thread that owns this
            self._failure = error
        finally:
            self._loop.close()

    @abstractmethod
    async def _clients(self) -> None:
        """Runs all clients until they are cancelled."""

    async def _submit(self, connection: Connection, key: str, timeout_s: float) -> tuple[int, bytes]:
        """Sends one write and returns the status and body. Without a response, closes the connection and returns status 0."""
        body = orjson.dumps({"task_type": self.run, "idempotency_key": key, "labels": {OP_LABEL: key}})
        self.ledger.sent.add(key)
        try:
            async with asyncio.timeout(timeout_s):
                return await connection.call("POST", "/tasks/distributed", body)
        except OSError, TimeoutError:
            connection.close()
            return 0, b""
