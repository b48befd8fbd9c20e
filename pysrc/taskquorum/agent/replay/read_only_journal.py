"""A journal for replaying a task beside its real run."""

from __future__ import annotations

from collections.abc import Callable

from taskquorum.agent.replay.journal import Batch, Journal
from taskquorum.agent.replay.records import TaskNotes


class ReadOnlyJournal(Journal):
    """Reads the real journal, and drops all writes."""

    on_forget: Callable[[], None]

    async def _send_batch(self, batch: Batch) -> None:
        for write in batch.writes:
            if not write.done.done():
                write.done.set_result(None)

    async def forget(self, checkpoint: bytes, notes: TaskNotes) -> None:
        self.on_forget()
