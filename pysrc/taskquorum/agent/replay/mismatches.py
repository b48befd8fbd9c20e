"""Records which step a replay error is about, with the input that the step has now. Only people read this record."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.execution import extra_row, has_room_for_input
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.step_inputs.recorded_inputs import RecordedInput

NOTES_BYTES_MAX: Final = 3 << 10
"""Nothing is recorded if the task's notes would exceed this size, because a replay may need the rest of their 8 KiB."""


class Mismatch(NamedTuple):
    """A record that the replay has not reached, or whose call has changed."""

    code: str
    entry: Entry
    call: DurableCall | None
    input: RecordedInput | None

    def record(self, journal: Journal, epoch: int) -> None:
        history = journal.history
        note: dict[str, Any] = {**self.entry.id.to_wire(), "code": self.code, "epoch": epoch}
        if journal.older_server is not None or len(orjson.dumps([history.notes, note])) > NOTES_BYTES_MAX:
            return
        if self.call is not None and self.input is not None and has_room_for_input(history) and not journal.is_tenant_full:
            text = self.input.text
            note["input_key"] = key = blake2b(repr(self.entry.id).encode() + text, digest_size=16).hexdigest()
            if key not in history.input_rows:
                history.input_rows[key] = len(text)
                journal.write(extra_row(self.call, "input", key, len(text)), text).add_done_callback(
                    lambda done: done.exception()
                )
        journal.note(mismatch=note)
