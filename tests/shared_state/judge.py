"""Judges one document by its final value and the final states of its tasks."""

from dataclasses import dataclass

from taskquorum import TaskState
from tests.shared_state.documents import Document

EXPECTED_ERRORS = ("conflict", "stale_read", "claim_lost", "lock_interrupted")
"""The programs never change, so no task may fail because its replay differs."""


@dataclass(frozen=True)
class Outcome:
    document: Document
    value: int | list[str]
    tasks: list[TaskState]

    @property
    def is_clean(self):
        return all(task.succeeded and not task.warnings for task in self.tasks)

    def faults(self):
        for edit, task in zip(self.document.edits, self.tasks, strict=True):
            if not task.ended:
                yield f"task {edit.name} is still {task.status}"
            elif not task.succeeded and task.error["code"] not in EXPECTED_ERRORS:
                yield f"task {edit.name} has failed with {task.error['code']}"
            elif task.succeeded and task.result["has_seen_half"]:
                yield f"task {edit.name} has seen half of a transaction"
        must_be_right = self.document.is_always_right or (self.is_clean and not self.document.accepts_lost_updates)
        if must_be_right and not self._has_each_update_once():
            yield "an update is lost or repeated"

    def _has_each_update_once(self):
        """Checks the updates of the completed tasks. A failed task may have stopped before or after its write."""
        edits = self.document.edits
        completed = [edit for edit, task in zip(edits, self.tasks, strict=True) if task.succeeded]
        if self.document.is_counter:
            return sum(edit.rounds for edit in completed) <= self.value <= sum(edit.rounds for edit in edits)
        return all([line for line in self.value if line in edit.lines] == edit.lines for edit in completed)

    def report(self):
        document = self.document
        lines = [
            f"Seed {document.seed}: {'; '.join(self.faults())}.",
            f"  The guard is {document.guard!r}, strict replay is {document.is_strict}, and the final value is {self.value}.",
        ]
        events = []
        for edit, task in zip(document.edits, self.tasks, strict=True):
            lines.append(f"  {edit} is {task.status}")
            lines += [f"    {one['code']}: {one['message']}" for one in (task.error, *task.warnings) if one]
            events += [{**event, "name": edit.name} for event in task.raw["events"]]
        for event in sorted(events, key=lambda event: event["revision"]):
            lines.append(f"  {event['revision']:>8} {event['name']} {event['type']} {event['reason'] or ''}")
        return "\n".join(lines)
