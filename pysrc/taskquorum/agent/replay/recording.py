"""Writes the outcome of a step to the journal. Parts that do not fit into the step's row go into extra rows or a blob."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Any, Final

import orjson

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.replay.call import (
    Activity,
    DurableCall,
    ModelWork,
)
from taskquorum.agent.replay.history import StepId
from taskquorum.agent.replay.host import Host
from taskquorum.agent.replay.journal import ProxyLimitError, for_function
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.records import Mark, Status
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.runtime.persistence import RETRY_MAX_S, persist
from taskquorum.agent.step_errors.error_details import CUT, DETAILS_BYTES_MAX, describe_whole
from taskquorum.agent.step_inputs import recorded_inputs
from taskquorum.client.transport import raising_busy
from taskquorum.common.json_values import printable
from taskquorum.common.offloading import offload
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, STEPS_MAX
from taskquorum.errors import ProblemError, TaskquorumError

NOTES_BYTES_MAX: Final = 1_250
"""An input goes into the step's notes only if they stay below this size. The rest of their 2 KiB is for the outcome."""
INLINE_ERROR_BYTES_MAX: Final = 64 << 10
"""Larger details of an error are stored as a blob, so that they do not fill the journal."""


class Unrecorded(BaseException):
    """Carries an error to the caller of a step without making it the step's outcome."""


class NoRoom(Exception):
    """A step's result cannot be stored because the tenant's storage or a disk is full, and the attempt is about to time out."""


class Recording:
    """Records the steps of one run of a task function."""

    def __init__(self, ledger: Ledger, state: Host, warnings: WarningSink, wall_ms: Callable[[], int]) -> None:
        self._ledger = ledger
        self._state = state
        self._warnings = warnings
        self._wall_ms = wall_ms
        self._has_reached_all = False

    async def record(
        self, call: DurableCall, status: Status | Mark, round_: int, more: Mapping[str, Any], result: bytes | None = None
    ) -> None:
        ledger = self._ledger
        if call.is_unwinding:
            call.extra_notes["absorbed"] = True
        unreported = call.cost if call.may_be_reported else call.unreported
        if unreported:
            call.extra_notes["unreported"] = {unit: amount for unit, amount in unreported.items() if amount > 0}
        call.extra_notes["duration_ms"] = max(0, self._wall_ms() - call.extra_notes["start_ms"])
        wire = ledger.record_of(call, status)
        if more or round_ or call.cost:
            wire |= {**more, "round": round_} | ({"cost": call.cost} if call.cost else {})
        if status == "completed" and not call.follows_error and (self._has_reached_all or self._advances(call)):
            wire["advances"] = True
        call.activity = Activity.RECORDING
        function: object = call.work and call.work.function
        inline_bytes_max = function.inline_bytes_max if isinstance(function, ModelWork) else PAYLOAD_BYTES_MAX
        try:
            if result is None or len(result) <= inline_bytes_max:
                try:
                    written = ledger.journal.write(wire, result)
                    if call.input is not None:
                        self._write_input(call)
                    return await written
                except ProxyLimitError:
                    pass
            await self.record_offloaded(wire, result, may_give_up=call.kind == "step")
            self._write_input(call)
        except TaskquorumError as error:
            raise Unrecorded(for_function(error)) from None
        finally:
            call.activity = Activity.NONE

    async def record_offloaded(self, wire: Mapping[str, Any], result: bytes | None, may_give_up: bool = False) -> None:
        """Stores a step's result as a blob, because it is too large for the Raft log or for a proxy."""
        journal = self._ledger.journal
        for tries_left in (2, 1, 0):
            reference = result and await persist(journal.hold, lambda: self._upload(result, may_give_up))
            try:
                return await journal.write(wire, reference)
            except TaskFailed as error:
                # An operator may have deleted the blob before any record referred to it.
                if error.code != "unknown_blob" or not tries_left:
                    raise

    async def _upload(self, result: bytes, may_give_up: bool) -> bytes:
        """Tries once to upload a step's result as a blob.

        With `may_give_up`, raises `NoRoom` if storage is full and the attempt is about to time out. The step is then recorded as
        failed. If the attempt timed out instead, the next attempt would run the step and pay for it again.
        """
        try:
            with raising_busy():
                return await offload(self._ledger.journal.blobs, result, "step", 0)
        except ProblemError as error:
            if error.code in ("tenant_limit", "disk_full"):
                reason = f"a step's result of {len(result)} bytes cannot be stored: {error}"
                if may_give_up and time.monotonic() + RETRY_MAX_S + 1 >= self._state.times_out_at:
                    raise NoRoom(reason) from error
                self._warnings.warn("result_waits_for_room", reason)
            raise

    def _advances(self, call: DurableCall) -> bool:
        """Returns whether completing this step means that the task has got further than in earlier attempts.

        Only such a step resets the task's count of failed attempts. If every new step did, a failing task that uses a new step
        key in each attempt would be retried forever.
        """
        matcher = self._ledger.matcher
        self._has_reached_all = all(
            matcher.is_before_checkpoint(entry)
            or entry.kind == "sleep"
            or "optional" in entry.notes
            or (entry.parent is not None and (call.outer is None or matcher.is_hidden(entry)))
            for entry in matcher.unclaimed.values()
        )
        return self._has_reached_all

    def note_input(self, call: DurableCall, given: recorded_inputs.RecordedInput) -> None:
        """Puts a small input into the step's notes, or else reserves the extra row that `_write_input` writes."""
        history = self._ledger.history
        size = len(given.text)
        call.extra_notes["input_cut"] = given.is_cut
        call.input = None
        if size <= recorded_inputs.INLINE_BYTES_MAX and size + len(orjson.dumps(call.notes())) <= NOTES_BYTES_MAX:
            call.extra_notes["input"] = orjson.loads(given.text)
            return
        key = blake2b(repr(call.id).encode() + given.text, digest_size=16).hexdigest()
        has_room = len(history.input_rows) < recorded_inputs.ROWS_MAX and len(history.entries) < STEPS_MAX // 2
        has_room &= history.bytes + sum(history.input_rows.values()) < recorded_inputs.JOURNAL_BYTES_MAX
        if key not in history.input_rows and not has_room:
            call.extra_notes["input_cut"] = True
            return
        call.extra_notes["input_key"] = key
        if key not in history.input_rows:
            history.input_rows[key] = size
            call.input = given

    def _write_input(self, call: DurableCall) -> None:
        """Queues the extra row with a step's input, which is then sent in the same request as the step's own record."""
        if call.input is None or call.id is None:
            return
        text = call.input.text
        call.input = None
        wire = _extra_row(call, "input", call.extra_notes["input_key"], len(text))
        # Ignore a failed write, because the task does not depend on the row.
        self._ledger.journal.write(wire, text).add_done_callback(lambda done: done.exception())

    async def record_whole_error(self, call: DurableCall, error: Exception) -> None:
        """Notes which parts of an error cannot be stored. Details that are too large for the step's row get an extra row."""
        journal, (whole, lost) = self._ledger.journal, describe_whole(error)
        if len(whole) > DETAILS_BYTES_MAX and call.id is not None:
            key = call.extra_notes["error_key"] = blake2b(repr(call.id).encode() + whole, digest_size=16).hexdigest()
            wire = _extra_row(call, "error", key, len(whole))
            call.activity = Activity.RECORDING
            try:
                if key not in journal.history.details:
                    await (
                        journal.write(wire, whole) if len(whole) <= INLINE_ERROR_BYTES_MAX else self.record_offloaded(wire, whole)
                    )
            except TaskFailed, TaskquorumError:
                lost.append(CUT)
            finally:
                call.activity = Activity.NONE
        call.extra_notes["lost"] = printable(" and ".join(lost[:3]), 150)

    def charge_later(self, step: StepId, key: str, cost: Mapping[str, int]) -> None:
        """Charges a further cost of a recorded step. The cost has a row of its own, so it is charged once for each key."""
        journal = self._ledger.journal
        if key not in journal.history.input_rows:
            journal.history.input_rows[key] = 0
            call = DurableCall("step", step.name, step.key, id=step, called_after=journal.history.entries[step].called_after)
            journal.mark(_extra_row(call, "cost", key, 0) | {"cost": cost})

    def note_unfinished_stream(self, call: DurableCall, function: object) -> None:
        if isinstance(function, ModelWork) and (row := function.unfinished()):
            if len(row) <= PAYLOAD_BYTES_MAX:
                call.extra_notes["stream_key"] = self.write_details(call, "stream", row)
            else:
                reason = f"the unfinished stream of {call.title} is too large to be replayed"
                call.extra_notes["unstored"] = ["error_not_recorded", f"{reason}. Retry the task from that step."]

    def write_details(self, call: DurableCall, name: str, row: bytes) -> str:
        """Queues an extra row ahead of the step's own record, and returns its key. A replay copes with a missing row."""
        journal = self._ledger.journal
        key = blake2b(repr(call.id).encode() + row, digest_size=16).hexdigest()
        if key not in journal.history.details:
            journal.write(_extra_row(call, name, key, len(row)), row).add_done_callback(lambda done: done.exception())
        return key


def _extra_row(call: DurableCall, name: str, key: str, size: int) -> dict[str, Any]:
    """Returns a row that holds a step's input, error, changes or later cost. The note `is_input` hides it from lists of steps."""
    assert call.id is not None
    notes = {"is_input": True, "optional": True, "unordered": True, "bytes": size}
    wire = {"kind": "step", "name": name, "key": key, "n": 0, "status": "completed"}
    return wire | {"called_after": call.called_after, "parent": call.id.to_wire(), "notes": notes}
