"""Reads and writes the journal of one task. Runs on the agent's event loop.

Requests are sent one at a time and in order. Records that arrive in the meantime are batched into the next request. A request is
retried through outages for as long as the agent holds the attempt, because the results in it have been paid for. `history`
changes only after the cluster has confirmed a change.

The agent's `StepSender` normally sends the step records. If that request fails, or rows must be read back from the cluster, the
journal continues in an asyncio task of its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any, Final, Unpack

import orjson

from taskquorum.agent.exceptions import BudgetExhausted, Cancelled, LeaseLost, TaskFailed
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.host import Holding, Requests
from taskquorum.agent.replay.overdraft import Overdraft
from taskquorum.agent.replay.records import TaskNotes
from taskquorum.agent.runtime.callers import EngineFuture, spawn
from taskquorum.agent.runtime.memory_waits import resume_time_us
from taskquorum.agent.runtime.persistence import persist
from taskquorum.client.body_limits import is_too_large_for_proxy, send_fitted, shrink
from taskquorum.common.json_values import encode
from taskquorum.common.offloading import BlobAccess, offload
from taskquorum.common.protocol import BATCH_ITEMS_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.rewind import is_detail_row, is_input_row
from taskquorum.errors import ProblemError, ServerUnreachableError, StaleEpochError

OPTIONAL_NOTES_BYTES_MAX: Final = 5 << 10
"""A task has 8 KiB for notes. Notes for people stop at this size, to leave room for those that a replay needs."""
BATCH_BYTES_MAX: Final = 4 << 20
"""Maximum size of the records or child tasks in one request. A single larger item is still sent."""
SEQUENCE_GAP: Final = 1_000_000
"""How many request numbers an attempt skips if it is delivered again. Requests of its first run may still be on their way."""

_LASTING: Final = ("completed", "begun", "sleeping", "called")
"""Journal rows with these statuses are kept when the task is retried."""
_PREDICTABLE: Final = frozenset({*_LASTING, "failed", "open", "abandoned"})
"""For records with these statuses, the agent knows which journal row the cluster will store, so it need not read the row back."""
_RESPONSE_FIELDS: Final = {"replayed", "last_number", "cluster_us"}
_ENCODED: Final = attrgetter("encoded")


class ProxyLimitError(TaskFailed):
    """Raised when a proxy between the agent and the cluster rejects a request as too large."""


@dataclass(slots=True)
class Write:
    """A journal record that is waiting to be sent. The record of a child task has the status `called`."""

    wire: Mapping[str, Any]
    result: bytes | None
    encoded: bytes
    done: asyncio.Future[None]
    is_child: bool


@dataclass(slots=True)
class Batch:
    """The records of one request. They are steps, child tasks, a single graph, or the last page of a map."""

    writes: list[Write]
    are_children: bool
    extras: dict[str, Any]
    """The notes and warnings that are sent in the same request."""
    body: bytes | None = None
    """The request body as it was first sent, which a retry must repeat unchanged. None until it is encoded."""
    reads: Mapping[str, int] | None = None
    """The revisions of the keys that the task has read, as sent in `body`."""
    response: Mapping[str, Any] | None = None

    @property
    def group(self) -> str | None:
        return _group_of(self.writes[0]) if self.are_children else None


def _group_of(child: Write) -> str | None:
    """Returns "graph" or "map" for a call that needs a request of its own."""
    return "graph" if "graph" in child.wire else "map" if "map" in child.wire else None


class Journal:
    """The client for one task's journal in the cluster."""

    _stopped_at_us: int | None = None

    def __init__(
        self, requests: Requests, hold: Holding, on_change: Callable[[Sequence[Entry]], None], restart: Callable[[], None]
    ) -> None:
        """Creates the journal for one run of the task function.

        `on_change` is called with the changed entries whenever a write or a reload updates the journal. It may also be called
        with no entries once all queued requests have finished. `restart` is called if the cluster's copy of the journal has been
        replaced, which makes this run invalid.
        """
        self.history = History()
        self.is_tenant_full = False
        self.overdraft = Overdraft()
        self.announced = 0
        """The number of the newest row, if the cluster has announced it since the last `refresh`."""
        self.on_error: Callable[[Exception], None] = lambda error: None
        """Receives the errors of requests that no caller waits for."""
        self.hold = hold
        self._requests = requests
        self._on_change = on_change
        self._restart = restart
        self._loop = requests.loop
        self._unsent: deque[Write] = deque()
        self._extras: dict[str, Any] = {}
        self._wants_page = False
        self.task_id = hold.key[0]
        self.is_busy = False
        self._idle: asyncio.Future[None] | None = None
        self._taken: Batch | None = None
        self._last_abandoned: asyncio.Future[None] | None = None
        self._sequence = self._stored_sequence = 0
        self._reads_sent: set[str] = set()
        self._cluster_us = 0
        self._heard_at = self._loop.time()

    def cluster_us(self) -> int:
        """Estimates the cluster's time in microseconds. The estimate is never ahead of the real cluster time."""
        if self._stopped_at_us is not None:
            return self._stopped_at_us
        return self._cluster_us + int((self._loop.time() - self._heard_at) * 1e6)

    def stop_clock(self, cluster_us: int) -> None:
        self._stopped_at_us = cluster_us

    async def load(self) -> None:
        """Reads the entries of earlier attempts."""
        if self._requests.histories is not None:
            self.history = self._requests.histories.take(self.hold.key[0])
        while await self._read(is_first=True) is None:
            self.history = History()
        self._reads_sent.update(self.history.reads)
        if self._stored_sequence:
            self._overtake_earlier_run()

    def _overtake_earlier_run(self) -> None:
        self._sequence = max(self._sequence, self._stored_sequence) + SEQUENCE_GAP

    def keep_history(self) -> None:
        if self._requests.histories is not None and self.history.last_number and not self.is_busy:
            self._requests.histories.keep(self.hold.key[0], self.history)

    def write(self, wire: Mapping[str, Any], result: bytes | None = None) -> asyncio.Future[None]:
        """Queues a record. The future completes when `history` shows it. Cancelling the future does not stop the record."""
        is_child = wire["status"] == "called"
        write = Write(wire, result, _encode_record(wire, result), EngineFuture(loop=self._loop), is_child)
        self._unsent.append(write)
        if wire["status"] == "abandoned":
            self._last_abandoned = write.done
        self._send_soon()
        return write.done

    def mark(self, wire: Mapping[str, Any]) -> None:
        """Queues a record that no caller waits for."""
        self.write(wire).add_done_callback(self._report)

    def _report(self, done: asyncio.Future[None]) -> None:
        if isinstance(error := done.exception(), Exception):
            self.on_error(error)

    def note(self, **notes: Unpack[TaskNotes]) -> None:
        """Updates the task's replay notes. The change is sent with the next request."""
        self.history.notes = self._extras["notes"] = self.history.notes | notes
        if "mismatch" in self.history.notes and len(orjson.dumps(self.history.notes)) > OPTIONAL_NOTES_BYTES_MAX:
            del self.history.notes["mismatch"]
        self._send_soon()

    def warn(self, code: str, message: str) -> None:
        self._extras.setdefault("warnings", []).append({"code": code, "message": message})
        self._send_soon()

    def report_read_again(self, key: str) -> None:
        """Sends the revision at which the task has read this key with the next record, even if an earlier one was sent."""
        self._reads_sent.discard(key)

    def refresh(self) -> None:
        """Schedules a read of the journal, to pick up results of child tasks and answers to questions."""
        self.hold.journal_revision = 0
        self.load_changes()

    def load_changes(self) -> None:
        """Schedules a read of the rows that were added before this attempt was delivered."""
        self._wants_page = True
        self.announced = 0
        self._send_soon()

    async def flush(self) -> None:
        while self.is_busy:
            self._idle = self._idle or self._loop.create_future()
            await asyncio.wait([self._idle])

    async def flush_abandoned(self) -> None:
        """Waits until the last unrecorded step execution has released its quota and budget.

        The next step must not reserve any before then.
        """
        if (last := self._last_abandoned) is not None and not last.done():
            await asyncio.wait([last])

    @property
    def blobs(self) -> BlobAccess:
        return self._requests.blobs(self.hold.tenant)

    @property
    def is_announced(self) -> bool:
        """Whether the cluster announces new rows on the agent's stream, so that polling for them can be rare."""
        return self._requests.has_stream

    # ---- requests that bypass the queue ---------------------------------------------------------

    async def begin(self, fields: Mapping[str, Any], wait_ms: int) -> Mapping[str, Any]:
        """Reserves quota capacity and budget for a step. This adds no journal row, so it does not wait for queued writes."""
        await self._prepare()
        try:
            return await self._post("/begin", fields, {"wait_ms": str(wait_ms)})
        except ProblemError as error:
            if error.code == "budget_exhausted":
                self.overdraft.allow_saving()
            raise for_function(error) from error

    async def store_page(self, wire: Mapping[str, Any]) -> None:
        """Sends a page of a map other than the last, which adds no journal row."""
        await self._prepare()
        await self._post("/map", {"call": orjson.Fragment(_encode_record(wire, None))})

    async def forget(self, checkpoint: bytes, notes: TaskNotes) -> None:
        """Replaces the journal with a checkpoint, and the task's replay notes with `notes`."""
        await self.flush()
        await self._prepare()
        try:
            stored = checkpoint
            if len(checkpoint) > PAYLOAD_BYTES_MAX:
                stored = await persist(self.hold, lambda: offload(self.blobs, checkpoint, "checkpoint"))
            kept = {"notes": notes} if notes else {}
            send = partial(self._post, "/forget")
            fields = {"checkpoint": orjson.Fragment(stored), **kept}
            await persist(self.hold, lambda: send_fitted(send, fields, lambda: self.blobs))
        except ProblemError as error:
            raise for_function(error) from error
        self.history = History()
        self._reads_sent = set()
        self.is_tenant_full = False
        await self._read(is_first=True)

    # ---- sending --------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        if not self.is_busy:
            self.is_busy = True
            sender = self._requests.steps
            if sender is not None and self._unsent and not self._unsent[0].is_child:
                sender.add(self)
            else:
                spawn(self._loop, self._send())

    def take_records(self) -> bytes | None:
        """Returns the body of the next request. The caller sends it and passes the response to `on_response`.

        Returns None if the request cannot be sent yet. The journal then sends it from an asyncio task of its own.
        """
        try:
            if self.hold.pending_report() is None:
                self._taken = batch = self._next_batch()
                return self._encode(batch)
        except TaskFailed:
            pass  # `_prepare` raises it again.
        spawn(self._loop, self._send())
        return None

    def on_response(self, response: Any) -> None:
        """Handles the response to the request from `take_records`. If it is None, the journal sends the records again itself."""
        batch, self._taken = self._taken, None
        assert batch is not None
        if type(response) is dict and response.keys() >= _RESPONSE_FIELDS:
            batch.response = response
            self._note_time(response)
            self.hold.note_start_confirmed()
        if batch.response is None or (changed := self._accept(batch, response)) is None:
            spawn(self._loop, self._send(batch))
            return
        for write in batch.writes:
            if not write.done.done():
                write.done.set_result(None)
        self.is_busy = False
        if self._unsent or self._extras or self._wants_page:
            self._send_soon()
        elif self._idle is not None:
            self._note_idle()
        try:
            self._on_change(changed)
        except Exception as error:  # noqa: BLE001 — a fault must end this attempt, and not hold up the other tasks' responses.
            self.on_error(error)

    def _note_idle(self) -> None:
        idle, self._idle, self.is_busy = self._idle, None, False
        if idle is not None:
            idle.set_result(None)

    async def _send(self, first: Batch | None = None) -> None:
        try:
            if first is not None:
                await self._send_batch(first)
            while self._unsent or self._extras or self._wants_page:
                if self._unsent or self._extras:
                    await self._send_batch(self._next_batch())
                    continue
                try:
                    await self._read()
                except Exception as error:  # noqa: BLE001 — it ends the attempt.
                    self.on_error(for_function(error))
        finally:
            self._note_idle()
            self._on_change(())

    def _next_batch(self) -> Batch:
        writes: list[Write] = []
        unsent = self._unsent
        size = 0
        are_children = bool(unsent) and unsent[0].is_child
        while unsent and len(writes) < BATCH_ITEMS_MAX:
            size += len(unsent[0].encoded)
            if writes and (size > BATCH_BYTES_MAX or unsent[0].is_child != are_children):
                break
            if writes and are_children and (_group_of(writes[0]) or _group_of(unsent[0])):
                break
            writes.append(unsent.popleft())
        extras, self._extras = ({}, self._extras) if are_children else (self._extras, {})
        return Batch(writes, are_children, extras)

    async def _send_batch(self, batch: Batch) -> None:
        writes = batch.writes
        are_children = batch.are_children
        try:
            if batch.body is None:
                await self._prepare()
            await self._record(batch)
        except Exception as error:  # noqa: BLE001 — each caller receives it.
            is_refusal = isinstance(error, ProblemError) and not isinstance(error, StaleEpochError)
            if is_refusal and len(writes) > 1 and (not are_children or getattr(error, "status", 0) == 413):
                # Split the batch and retry, so that one rejected record does not fail the others. A batch of child tasks must be
                # added atomically, so it is split only if it is too large.
                await self._send_batch(Batch(writes[: len(writes) // 2], are_children, batch.extras))
                await self._send_batch(Batch(writes[len(writes) // 2 :], are_children, {}))
            elif are_children and is_too_large_for_proxy(error) and (smaller := await self._with_offloaded_data(writes[0])):
                await self._send_batch(Batch([smaller], are_children, {}))
            else:
                for write in writes:
                    if not write.done.done():
                        write.done.set_exception(for_function(error))
        else:
            for write in writes:
                if not write.done.done():
                    write.done.set_result(None)

    async def _with_offloaded_data(self, child: Write) -> Write | None:
        """Returns the record of a child with its data in a blob, or None if that is not possible."""
        try:
            wire = await persist(self.hold, lambda: shrink(self.blobs, child.wire))
        except Exception:  # noqa: BLE001 — the caller receives the proxy's refusal instead.
            return None
        return None if wire is None else Write(wire, None, _encode_record(wire, None), child.done, is_child=True)

    async def _record(self, batch: Batch) -> None:
        if await self._store(batch) is None:
            return
        # An earlier run of this attempt has used the request's number, although the journal did not show that when it was loaded.
        self.hold.check_held()
        self._overtake_earlier_run()
        if (missing := await self._store(Batch(batch.writes, batch.are_children, batch.extras))) is not None:
            reason = f"the cluster accepted the record of the step {missing.name!r}, but the task's journal does not have it"
            error = TaskFailed("step_not_recorded", f"{reason}. Check that no proxy caches the cluster's responses.")
            self.on_error(error)
            raise error

    async def _store(self, batch: Batch) -> StepId | None:
        """Sends one request and updates `history`. Returns a step whose record the cluster has ignored, if there is one."""
        if batch.response is None and (changed := self._accept(batch, await self._post_batch(batch))) is not None:
            self._on_change(changed)
            return None
        return None if await self._read() is None else self._find_missing(batch.writes)

    async def _post_batch(self, batch: Batch) -> Mapping[str, Any]:
        path = f"/{batch.group}" if batch.group else "/call" if batch.are_children else ""
        return await self._request("POST", path, batch.body or self._encode(batch), {})

    def _encode(self, batch: Batch) -> bytes:
        """Builds the request body for a batch of records. It includes the revision of each shared-state key that the task has
        read and not yet reported.
        """
        fields = {"agent_id": self._requests.agent_id, "epoch": self.hold.key[1], "generation": self.history.generation}
        self._sequence += 1
        self.hold.journal_revision = 0
        if not batch.are_children:
            fields |= batch.extras
            fields["sequence"] = self._sequence
        if self.hold.reads:
            batch.reads = {key: one for key, one in self.hold.reads.copy().items() if key not in self._reads_sent}
            fields |= {"read_revisions": batch.reads} if batch.reads else {}
        layout = b'%b,"call":%b}' if batch.group else b'%b,"calls":[%b]}' if batch.are_children else b'%b,"steps":[%b]}'
        batch.body = layout % (orjson.dumps(fields)[:-1], b",".join(map(_ENCODED, batch.writes)))
        return batch.body

    def _accept(self, batch: Batch, response: Mapping[str, Any]) -> list[Entry] | None:
        """Adds the accepted records to `history`. Returns the changed entries, or None if the rows must be loaded instead."""
        history = self.history
        rows = 0
        self.is_tenant_full = response.get("held_back") == "tenant_bytes"
        if (is_overdrawn := response.get("held_back") == "budget") != self.overdraft.stops_steps and not batch.are_children:
            has_paid = any(any(write.wire.get("cost", {}).values()) for write in batch.writes)
            self.overdraft.on_recorded(is_overdrawn=is_overdrawn, has_paid=has_paid)
        if response["replayed"] or batch.group:  # The cluster may have recorded a refusal of the graph instead.
            return None
        # `batch.reads` has the revisions of the shared-state keys that the task has read. The cluster stores them in the batch's
        # first row. If a retry of the task could delete that row, keep sending them with later batches.
        if batch.reads and batch.writes and batch.writes[0].wire["status"] in _LASTING:
            self._reads_sent.update(batch.reads)
        for write in batch.writes:
            if (status := write.wire["status"]) not in _PREDICTABLE or "until" in write.wire:
                return None
            rows += status != "abandoned"
        # If the task has read shared-state keys that the cached history lacks, load the rows from the cluster. The history needs
        # the revisions of those keys, and only the cluster knows in which row it stored them.
        has_new_reads = self.hold.reads and not self.hold.reads.copy().keys() <= history.reads.keys()
        if has_new_reads or response["last_number"] != history.last_number + rows:
            return None
        changed = []
        for write in batch.writes:
            if write.wire["status"] != "abandoned":
                history.last_number += 1
                if not is_input_row(write.wire):
                    changed.append(self._apply(write, history.last_number, response["cluster_us"]))
                elif is_detail_row(write.wire):
                    history.add_details(write.wire["key"], write.result or b"null")
        return changed

    def _find_missing(self, writes: Sequence[Write]) -> StepId | None:
        rows = [write.wire for write in writes if write.wire["status"] != "abandoned" and not is_input_row(write.wire)]
        newest = {StepId.from_wire(wire): wire["status"] for wire in rows}
        return next((step for step, status in newest.items() if not self.history.shows(step, status)), None)

    def _apply(self, write: Write, number: int, cluster_us: int) -> Entry:
        """Applies an accepted record to the local history, producing the same row as the cluster did."""
        wire = write.wire
        history = self.history
        entry = history.entry(StepId(wire["name"], wire["key"], wire["n"]))
        entry.describe(wire)
        entry.number = number
        entry.status = wire["status"]
        entry.epoch = self.hold.key[1]
        entry.is_rewound = False
        if entry.has_outcome:
            entry.order = number
            entry.error = wire.get("error")
            entry.is_reopened = False
            history.set_result(entry, write.result or b"null")
            if wire.get("advances"):
                history.attempts_left = None
        elif "sleep_ms" in wire:
            entry.until_cluster_us = cluster_us + wire["sleep_ms"] * 1000
        return entry

    async def _prepare(self) -> None:
        """Waits until the cluster has the attempt's start and latest checkpoint, which must arrive before any journal write."""
        if (reported := self.hold.pending_report()) is not None:
            await asyncio.shield(asyncio.wrap_future(reported))

    async def _read(self, *, is_first: bool = False) -> list[Entry] | None:
        """Reads the rows that are newer than `history`. Returns None if `history` is no longer valid."""
        self._wants_page = False
        min_revision = self.hold.journal_revision
        self.hold.journal_revision = 0
        changed = []
        while True:
            page = await self._request("GET", "", None, {"after": str(self.history.last_number)}, min_revision)
            min_revision = 0  # The next request may reach a node that is further behind than this page.
            if not self.history.continues(page):
                if not is_first:
                    self._restart()
                return None
            changed += self.history.add(page)
            self._stored_sequence = page["last_sequence"]
            if page["next_after"] is None:
                break
        if is_first:
            self.history.notes = page.get("notes") or TaskNotes()
        else:
            self._on_change(changed)
        return changed

    async def _post(self, path: str, fields: Mapping[str, Any], query: Mapping[str, str] = {}) -> Mapping[str, Any]:
        attempt = {"agent_id": self._requests.agent_id, "epoch": self.hold.key[1], "generation": self.history.generation}
        self.hold.journal_revision = 0
        return await self._request("POST", path, orjson.dumps({**attempt, **fields}), query)

    async def _request(
        self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0
    ) -> Mapping[str, Any]:
        url = f"/tasks/{self.hold.key[0]}/steps{path}"

        async def once() -> Mapping[str, Any]:
            response = await self._requests.request(method, url, body, query, min_revision)
            if not isinstance(response, Mapping):
                raise ServerUnreachableError(
                    f"the response to {method} {url} is not JSON. Check the proxy in front of the cluster."
                )
            return response

        # Do not retry if the tenant has too many unfinished tasks. This task counts towards that limit, so it could wait forever
        # for room for its child. If memory is full, the task is suspended instead, because other tasks need its slot to finish.
        response = await persist(self.hold, once, gives_up_on=_is_lack_of_room if path in ("/call", "/graph", "/map") else None)
        self._note_time(response)
        if body is not None:
            self.hold.note_start_confirmed()
        return response

    def _note_time(self, response: Mapping[str, Any]) -> None:
        if response["cluster_us"] >= self._cluster_us:
            self._cluster_us = response["cluster_us"]
            self._heard_at = self._loop.time()


def _encode_record(wire: Mapping[str, Any], result: bytes | None) -> bytes:
    if result is None:
        sent = {name: value for name, value in wire.items() if name != "status"} if wire["status"] == "called" else wire
        return encode(sent, "step")
    try:
        fields = orjson.dumps(wire)  # The fields other than the result contain no user values, so try the faster encoder first.
    except TypeError:
        fields = encode(wire, "step")
    return b'%b,"result":%b}' % (fields[:-1], result)


def _is_lack_of_room(error: Exception) -> bool:
    if resume_time_us(error) is not None:
        return True
    refusal = error if isinstance(error, ProblemError) else error.__cause__
    return isinstance(refusal, ProblemError) and refusal.code.startswith("too_many")


def for_function(error: Exception) -> Exception:
    """Converts a failed request into the exception that the task's function gets."""
    raised: Exception
    if isinstance(error, StaleEpochError):
        raised = LeaseLost(str(error))
    elif not isinstance(error, ProblemError) or error.status not in (400, 404, 409, 413, 422):
        return error
    elif error.code == "budget_exhausted":
        raised = BudgetExhausted(error.detail)
    elif error.extra.get("task_status") == "cancelling" and error.code == "wrong_state":
        raised = Cancelled("the task was cancelled")
    elif error.status == 404:
        raised = TaskFailed(
            "steps_unsupported",
            f"the step could not be recorded ({error}). Check whether the task was deleted, and that any proxy in front of the "
            "cluster forwards all routes.",
        )
    elif error.code == "proxy_too_large":
        raised = ProxyLimitError("payload_too_large", error.detail)
    else:
        raised = TaskFailed(error.code, str(error), retryable=False)
    raised.__cause__ = error
    return raised
