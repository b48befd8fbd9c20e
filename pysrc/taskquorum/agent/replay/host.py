"""What the replay engine needs from the attempt that it runs in. Each part of the engine gets only the protocol for its job.

`AttemptState` implements all of them, and documents their members.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Protocol

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import HistoryCache
from taskquorum.agent.runtime.branches import Branches
from taskquorum.common.lease import Key
from taskquorum.common.offloading import BlobAccess


class RecordSource(Protocol):
    """A journal that has step records to send. `Journal` documents the members."""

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
    async def request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str]) -> Any: ...
    def has_free_slot(self) -> bool: ...


class Output(Protocol):
    """The task's output stream."""

    def discard(self, step: DurableCall) -> None: ...
    def waiting(self, step: DurableCall, reason: str, name: str | None = None) -> contextlib.AbstractContextManager[None]: ...


class Holding(Protocol):
    """For `Journal`: an attempt that may write for as long as the agent holds it."""

    key: Key
    reads: dict[str, int]

    @property
    def requests(self) -> Requests: ...
    @property
    def blobs(self) -> BlobAccess: ...
    def check_held(self) -> None: ...
    def pending_report(self) -> Future[None] | None: ...
    def read_revisions(self) -> dict[str, int]: ...
    def note_start_confirmed(self) -> None: ...
    def restart(self) -> None: ...


class Running(Protocol):
    """For `Pace`: a function whose coroutines can be watched."""

    branches: Branches
    has_done_io: bool
    is_kept: bool

    def evict(self) -> None: ...


class Stopping(Protocol):
    """For `Delivery` and `Cancellations`: a function that may be cancelled, or get warnings that may fail it."""

    branches: Branches
    is_cancel_pending: bool
    is_cancelled: bool
    watches_cancel: bool

    @property
    def is_interrupted(self) -> bool: ...
    def deliver_cancel(self) -> None: ...
    def warn(self, code: str, message: str) -> None: ...
    def doubt(self, code: str, message: str) -> None: ...
    def caution(self, code: str, message: str) -> None: ...


class Suspending(Holding, Stopping, Protocol):
    """For `Waits`: an attempt that can end in order to wait."""

    in_memory_s: float

    def cost_counted_until(self) -> int: ...
    def try_to_keep(self, suspension: Suspended) -> bool: ...


class Executing(Holding, Stopping, Protocol):
    """For `Execution`: an attempt in which steps run, stream and spend."""

    has_expanded: bool
    lost_reason: str
    times_out_at: float
    trace: str | None

    @property
    def emitter(self) -> Output: ...
    def add_unrecorded_cost(self, amounts: Mapping[str, int]) -> None: ...
    async def pause(self, seconds: float) -> None: ...
    def is_held(self) -> bool: ...
    async def wait_until_held(self) -> None: ...


class Host(Running, Suspending, Executing, Protocol):
    """For `Replay`, which passes the attempt on to its parts."""

    assignment: Mapping[str, Any]
    old_answers: Sequence[Mapping[str, Any]]
    resumed_from: str | None
    saved_checkpoint: bytes | None
    strict_replay: bool

    def expect_report(self, step: DurableCall | None, amounts: Mapping[str, int]) -> None: ...
    def note_caught_up(self) -> None: ...
    def rest_on(self, reads: Mapping[str, int]) -> None: ...
