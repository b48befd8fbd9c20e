"""The protocols through which the replay engine reaches the attempt that it runs in.

`Hold` implements `Holding`, and `AttemptState` implements `Function` and `Host`. Those classes document the members.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Protocol

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.branches import Branches
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import HistoryCache
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.common.lease import Key
from taskquorum.common.offloading import BlobAccess


class RecordSource(Protocol):
    """A journal, as `RecordSender` sees it. It supplies its unsent step records as a request body, and receives the response."""

    task_id: str

    def take_records(self) -> bytes | None: ...
    def on_response(self, response: Any) -> None: ...


class RecordSender(Protocol):
    """Sends the records of several journals together."""

    def add(self, source: RecordSource) -> None: ...


class Requests(Protocol):
    """The way to the cluster, or to a stand-in for it."""

    loop: asyncio.AbstractEventLoop
    agent_id: str
    histories: HistoryCache | None
    machine_version: int
    has_stream: bool

    @property
    def steps(self) -> RecordSender | None: ...
    async def request(
        self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0
    ) -> Any: ...
    def has_free_slot(self) -> bool: ...
    def blobs(self, tenant: str) -> BlobAccess: ...


class Output(Protocol):
    """The task's output stream."""

    def discard(self, step: DurableCall) -> None: ...
    def waiting(self, step: DurableCall, reason: str, name: str | None = None) -> contextlib.AbstractContextManager[None]: ...


class Holding(Protocol):
    """The engine's view of `Hold`, which tracks whether the attempt is still assigned to this agent."""

    key: Key
    tenant: str
    reads: dict[str, int]
    lost_reason: str
    journal_revision: int

    def check_held(self) -> None: ...
    def is_held(self) -> bool: ...
    async def wait_until_held(self) -> None: ...
    def pending_report(self) -> Future[None] | None: ...
    def note_start_confirmed(self) -> None: ...


class Function(Protocol):
    """The running task function, which the engine can watch, cancel and keep in memory."""

    branches: Branches
    has_done_io: bool
    is_kept: bool
    is_cancel_pending: bool
    is_cancelled: bool
    watches_cancel: bool

    @property
    def is_interrupted(self) -> bool: ...
    def deliver_cancel(self) -> None: ...
    def try_to_keep(self, suspension: Suspended) -> bool: ...
    def evict(self) -> None: ...


class Host(Function, Protocol):
    """The running attempt as the engine sees it: the task function, its assignment, its settings and its output."""

    key: Key
    assignment: Mapping[str, Any]
    old_answers: Sequence[Mapping[str, Any]]
    trace: str | None
    has_expanded: bool
    strict_replay: bool | None
    strictness: Strictness
    changed_key: str | None
    fails_on_warnings: bool
    may_suspend: bool
    in_memory_s: float
    times_out_at: float
    pause: Callable[[float], Awaitable[None]]

    @property
    def requests(self) -> Requests: ...
    @property
    def emitter(self) -> Output: ...
    def log_warning(self, code: str, message: str) -> None: ...
    def note_caught_up(self) -> None: ...
