"""Reads and writes the journal of one task. Runs on the agent's event loop.

Requests are sent one at a time and in order. Records that arrive in the meantime are batched into the next request. A request is
retried through outages for as long as the agent holds the attempt, because the results in it have been paid for. `history`
changes only after the cluster has confirmed a change.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Unpack

import orjson

from taskquorum.agent.exceptions import BudgetExhausted, Cancelled, LeaseLost, TaskFailed
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.host import Holding
from taskquorum.agent.replay.older_servers import OlderServer, is_refusal_of_older_server
from taskquorum.agent.replay.records import TaskNotes
from taskquorum.agent.runtime.callers import EngineFuture, spawn
from taskquorum.agent.runtime.persistence import persist
from taskquorum.client.body_limits import is_too_large_for_proxy, send_fitted, shrink
from taskquorum.common.json_values import encode
from taskquorum.common.offloading import offload
from taskquorum.common.protocol import BATCH_ITEMS_MAX, CONSTRAINTS_VERSION, DOUBTS_VERSION, PAYLOAD_BYTES_MAX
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


class ProxyLimitError(TaskFailed):
    """Raised when a proxy between the agent and the cluster rejects a request as too large."""


class Write(NamedTuple):
    """A journal record that is waiting to be sent. The record of a child task has the status `called`."""

    wire: Mapping[str, Any]
    result: bytes | None
    encoded: bytes
    done: asyncio.Future[None]


class Journal:
    """The client for one task's journal in the cluster."""

    def __init__(self, state: Holding, on_change: Callable[[Sequence[Entry]], None]) -> None:
        """`on_change` is called with the changed entries after each request, and with an empty list when no request is left."""
        self.history = History()
        self.older_server: OlderServer | None = None
        """Set if the cluster runs an older release whose journal format needs translation."""
        self.is_tenant_full = False
        self.announced = 0
        """The number of the newest row, if the cluster has announced it since the last `refresh`."""
        self.has_ceilings = True
        """False if a node of an older release has rejected the field `ceiling`."""
        self.on_error: Callable[[Exception], None] = lambda error: None
        """Receives the errors of requests that no caller waits for."""
        self._state, self._requests, self._on_change = state, state.requests, on_change
        self._loop = state.requests.loop
        self._unsent: deque[Write] = deque()
        self._extras: dict[str, Any] = {}
        self._wants_page = False
        self._sender: asyncio.Task[None] | None = None
        self._last_abandoned: asyncio.Future[None] | None = None
        self._sequence = self._stored_sequence = 0
        self._reads_sent: set[str] = set()
        self._cluster_us, self._heard_at = 0, self._loop.time()

    @property
    def is_busy(self) -> bool:
        return self._sender is not None

    def cluster_us(self) -> int:
        """Estimates the cluster's time in microseconds. The estimate is never ahead of the real cluster time."""
        return self._cluster_us + int((self._loop.time() - self._heard_at) * 1e6)

    async def load(self) -> None:
        """Reads the entries of earlier attempts."""
        if self._requests.histories is not None:
            self.history = self._requests.histories.take(self._state.key[0])
        while await self._read(is_first=True) is None:
            self.history = History()
        self._reads_sent.update(self.history.reads)
        if self._stored_sequence:
            self._overtake_earlier_run()

    def _overtake_earlier_run(self) -> None:
        self._sequence = max(self._sequence, self._stored_sequence) + SEQUENCE_GAP

    def keep_history(self) -> None:
        if self._requests.histories is not None and self.history.last_number and self.older_server is None and not self.is_busy:
            self._requests.histories.keep(self._state.key[0], self.history)

    def write(self, wire: Mapping[str, Any], result: bytes | None = None) -> asyncio.Future[None]:
        """Queues a record. The future completes when `history` shows it. Cancelling the future does not stop the record."""
        self._unsent.append(write := Write(wire, result, _encode_record(wire, result), EngineFuture(loop=self._loop)))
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

    def refresh(self) -> None:
        """Schedules a read of the journal, to pick up results of child tasks and answers to questions."""
        self._wants_page, self.announced = True, 0
        self._send_soon()

    async def flush(self) -> None:
        while self._sender is not None:
            await asyncio.wait([self._sender])

    async def flush_abandoned(self) -> None:
        """Waits until the last unrecorded step execution has released its quota and budget.

        The next step must not reserve any before then.
        """
        if (last := self._last_abandoned) is not None and not last.done():
            await asyncio.wait([last])

    @property
    def has_shares(self) -> bool:
        return self._requests.machine_version >= DOUBTS_VERSION

    async def begin(self, fields: Mapping[str, Any], wait_ms: int) -> Mapping[str, Any]:
        """Reserves quota capacity and budget for a step. This adds no journal row, so it does not wait for queued writes."""
        await self._prepare()
        if not self.has_ceilings:
            fields = {name: one for name, one in fields.items() if name not in ("ceiling", "enclosing")}
        try:
            return await self._post("/begin", fields, {"wait_ms": str(wait_ms)})
        except ProblemError as error:
            if "ceiling" in fields and is_refusal_of_older_server(error):
                self.has_ceilings = False
                return await self.begin(fields, wait_ms)
            if "borrows" in fields and is_refusal_of_older_server(error):
                return await self.begin({name: one for name, one in fields.items() if name != "borrows"}, wait_ms)
            raise for_function(error) from error

    async def forget(self, checkpoint: bytes, notes: TaskNotes) -> None:
        """Replaces the journal with a checkpoint, and the task's replay notes with `notes`."""
        await self.flush()
        await self._prepare()
        try:
            stored = checkpoint
            if len(checkpoint) > PAYLOAD_BYTES_MAX:
                stored = await persist(self._state, lambda: offload(self._state.blobs, checkpoint, "checkpoint"))
            kept = {"notes": notes} if notes and self._requests.machine_version >= CONSTRAINTS_VERSION else {}
            send, fields = partial(self._post, "/forget"), {"checkpoint": orjson.Fragment(stored), **kept}
            await persist(self._state, lambda: send_fitted(send, fields, lambda: self._state.blobs))
        except ProblemError as error:
            if kept and error.code == "unknown_field":  # An isolated process does not know the cluster's version.
                await self.forget(checkpoint, {})
                return self.note(**notes)
            raise for_function(error) from error
        self.history, self._reads_sent, self.is_tenant_full = History(), set(), False
        self.older_server = self.older_server and OlderServer()
        await self._read(is_first=True)
        if notes and not self.history.notes and self.older_server is None:
            self.note(**notes)  # The cluster is too old to store them together with the checkpoint.

    # ---- sending --------------------------------------------------------------------------------

    def _send_soon(self) -> None:
        if self._sender is None:
            self._sender = spawn(self._loop, self._send())

    async def _send(self) -> None:
        try:
            while self._unsent or self._extras or self._wants_page:
                if self._unsent or self._extras:
                    await self._send_batch(self._next_batch())
                    continue
                try:
                    await self._read()
                except Exception as error:  # noqa: BLE001 — it ends the attempt.
                    self.on_error(for_function(error))
        finally:
            self._sender = None
            self._on_change(())

    def _next_batch(self) -> list[Write]:
        """Takes the next batch from the queue. A batch contains either step records or child tasks, never both."""
        batch: list[Write] = []
        size = 0
        while self._unsent and len(batch) < BATCH_ITEMS_MAX:
            size += len(self._unsent[0].encoded)
            if batch and (size > BATCH_BYTES_MAX or ("task" in self._unsent[0].wire) != ("task" in batch[0].wire)):
                break
            batch.append(self._unsent.popleft())
        return batch

    async def _send_batch(self, batch: Sequence[Write]) -> None:
        are_children = bool(batch) and "task" in batch[0].wire
        extras, self._extras = ({}, self._extras) if are_children else (self._extras, {})
        try:
            await self._prepare()
            if self.older_server is None:
                await self._send_current(batch, are_children, extras)
            else:
                await self._send_older(self.older_server, batch)
        except Exception as error:  # noqa: BLE001 — each caller receives it.
            is_refusal = isinstance(error, ProblemError) and not isinstance(error, StaleEpochError)
            if self._falls_back(error):
                await self._send_batch(batch)
            elif is_refusal and len(batch) > 1 and (not are_children or getattr(error, "status", 0) == 413):
                # Split the batch and retry, so that one rejected record does not fail the others. A batch of child tasks must be
                # added atomically, so it is split only if it is too large.
                self._extras = extras | self._extras
                await self._send_batch(batch[: len(batch) // 2])
                await self._send_batch(batch[len(batch) // 2 :])
            elif are_children and is_too_large_for_proxy(error) and (smaller := await self._with_offloaded_data(batch[0])):
                await self._send_batch([smaller])
            else:
                for write in batch:
                    if not write.done.done():
                        write.done.set_exception(for_function(error))
        else:
            for write in batch:
                if not write.done.done():
                    write.done.set_result(None)

    async def _with_offloaded_data(self, child: Write) -> Write | None:
        """Returns the record of a child with its data in a blob, or None if that is not possible."""
        try:
            wire = await persist(self._state, lambda: shrink(self._state.blobs, child.wire))
        except Exception:  # noqa: BLE001 — the caller receives the proxy's refusal instead.
            return None
        return None if wire is None else Write(wire, None, _encode_record(wire, None), child.done)

    def _falls_back(self, error: Exception) -> bool:
        if (
            self.older_server
            or not is_refusal_of_older_server(error)
            or any(not one.is_legacy for one in self.history.entries.values())
        ):
            return False
        self.older_server = OlderServer()
        return True

    async def _send_current(self, batch: Sequence[Write], are_children: bool, extras: Mapping[str, Any]) -> None:
        if await self._store(batch, are_children, extras) is None:
            return
        # An earlier run of this attempt has used the request's number, although the journal did not show that when it was loaded.
        self._state.check_held()
        self._overtake_earlier_run()
        if (missing := await self._store(batch, are_children, extras)) is not None:
            reason = f"the cluster accepted the record of the step {missing.name!r}, but the task's journal does not have it"
            error = TaskFailed("step_not_recorded", f"{reason}. Check that no proxy caches the cluster's responses.")
            self.on_error(error)
            raise error

    async def _store(self, batch: Sequence[Write], are_children: bool, extras: Mapping[str, Any]) -> StepId | None:
        """Sends one request and updates `history`. Returns a step whose record the cluster has ignored, if there is one."""
        self._sequence += 1
        fields = {} if are_children else {**extras, "sequence": self._sequence}
        first_lasts = bool(batch) and batch[0].wire["status"] in _LASTING
        response = await self._post_items(are_children, [write.encoded for write in batch], fields, first_lasts)
        self.is_tenant_full = response.get("held_back") == "tenant_bytes"
        rows = [write for write in batch if write.wire["status"] != "abandoned"]
        is_predictable = all(write.wire["status"] in _PREDICTABLE and "until" not in write.wire for write in rows)
        # If the task has read new keys, fetch the rows instead of predicting them. The cached history must include the keys'
        # revisions, and only the cluster knows in which row it stored them.
        is_predictable &= self._state.read_revisions().keys() <= self.history.reads.keys()
        if response["replayed"] or not is_predictable or response["last_number"] != self.history.last_number + len(rows):
            return None if await self._read() is None else self._find_missing(rows)
        changed = []
        for write in rows:
            self.history.last_number += 1
            if not is_input_row(write.wire):
                changed.append(self._apply(write, self.history.last_number, response["cluster_us"]))
            elif is_detail_row(write.wire):
                self.history.add_details(write.wire["key"], write.result or b"null")
        self._on_change(changed)
        return None

    def _find_missing(self, rows: Sequence[Write]) -> StepId | None:
        newest = {StepId.from_wire(write.wire): write.wire["status"] for write in rows if not is_input_row(write.wire)}
        return next((step for step, status in newest.items() if not self.history.shows(step, status)), None)

    async def _send_older(self, server: OlderServer, batch: Sequence[Write]) -> None:
        for are_children, items in server.translate([(write.wire, write.result) for write in batch]):
            response = await self._post_items(are_children, items, {}, first_lasts=False)
            self._wants_page |= response["replayed"] or response["calls_ended"] > self.history.calls_ended
        rows = [write for write in batch if write.wire["status"] in (*_LASTING, "failed", "open", "asked")]
        changed = [self._apply(write, server.next_number(), self._cluster_us) for write in rows]
        if self._wants_page or any("until" in write.wire for write in rows):
            await self._read()
        self._on_change(changed)

    def _apply(self, write: Write, number: int, cluster_us: int) -> Entry:
        """Applies an accepted record to the local history, producing the same row as the cluster did."""
        wire, history = write.wire, self.history
        entry = history.entry(StepId.from_wire(wire))
        if self.older_server is None:
            entry.describe(wire)
        entry.number, entry.status, entry.epoch = number, wire["status"], self._state.key[1]
        if entry.has_outcome:
            entry.order, entry.error, entry.is_reopened = number, wire.get("error"), False
            history.set_result(entry, write.result or b"null")
            if wire.get("advances"):
                history.attempts_left = None
        elif "sleep_ms" in wire:
            entry.until_cluster_us = cluster_us + wire["sleep_ms"] * 1000
        return entry

    async def _prepare(self) -> None:
        """Waits until the cluster has the attempt's start and latest checkpoint, which must arrive before any journal write."""
        if (reported := self._state.pending_report()) is not None:
            await asyncio.shield(asyncio.wrap_future(reported))

    async def _read(self, *, is_first: bool = False) -> list[Entry] | None:
        """Reads the rows that are newer than `history`. Returns None if `history` is no longer valid."""
        self._wants_page, changed = False, []
        while True:
            page = await self._request("GET", "", None, {"after": str(self.history.last_number)})
            if not self.history.continues(page):
                if not is_first:
                    self._state.restart()
                return None
            changed += self.history.add(page)
            self._stored_sequence = page.get("last_sequence", 0)
            if page["next_after"] is None:
                break
        if is_first:
            self.history.notes = page.get("notes") or TaskNotes()
        else:
            self._on_change(changed)
        return changed

    async def _post_items(
        self, are_children: bool, items: Sequence[bytes], fields: Mapping[str, Any], first_lasts: bool
    ) -> Mapping[str, Any]:
        """Sends step records or child tasks, together with the revisions of the keys that the task has newly read.

        The cluster stores the revisions in the first row of the request. Some rows are deleted when the task is retried, so the
        revisions are sent again until they are in a row that is kept (`first_lasts`).
        """
        fields = {**fields, "calls" if are_children else "steps": orjson.Fragment(b"[%b]" % b",".join(items))}
        reads = {key: revision for key, revision in self._state.read_revisions().items() if key not in self._reads_sent}
        response = await self._post("/call" if are_children else "", {**fields, "read_revisions": reads} if reads else fields)
        if first_lasts and not response["replayed"]:
            self._reads_sent.update(reads)
        return response

    async def _post(self, path: str, fields: Mapping[str, Any], query: Mapping[str, str] = {}) -> Mapping[str, Any]:
        attempt = {"agent_id": self._requests.agent_id, "epoch": self._state.key[1], "generation": self.history.generation}
        return await self._request("POST", path, orjson.dumps({**attempt, **fields}), query)

    async def _request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str]) -> Mapping[str, Any]:
        url = f"/tasks/{self._state.key[0]}/steps{path}"

        async def once() -> Mapping[str, Any]:
            response = await self._requests.request(method, url, body, query)
            if not isinstance(response, Mapping):
                raise ServerUnreachableError(
                    f"the response to {method} {url} is not JSON. Check the proxy in front of the cluster."
                )
            return response

        # Do not retry if the tenant has too many unfinished tasks. This task counts towards that limit, so it could wait forever
        # for room for its child.
        response = await persist(self._state, once, gives_up_on=_is_count_limit if path == "/call" else None)
        if response["cluster_us"] >= self._cluster_us:
            self._cluster_us, self._heard_at = response["cluster_us"], self._loop.time()
        return response


def _encode_record(wire: Mapping[str, Any], result: bytes | None) -> bytes:
    sent = {name: value for name, value in wire.items() if (name, value) != ("status", "called")} if "task" in wire else wire
    return encode(sent if result is None else {**sent, "result": orjson.Fragment(result)}, "step")


def _is_count_limit(error: Exception) -> bool:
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
            f"the step could not be recorded, because the server is too old or the task was deleted ({error}). Upgrade the "
            "cluster if the task still exists.",
        )
    elif error.code == "proxy_too_large":
        raised = ProxyLimitError("payload_too_large", error.detail)
    else:
        raised = TaskFailed(error.code, str(error), retryable=False)
    raised.__cause__ = error
    return raised
