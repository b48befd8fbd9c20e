"""The agent's in-memory copy of a task's journal, and a cache of the journals of suspended tasks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from taskquorum.agent.replay.legacy.rows import current_row
from taskquorum.agent.replay.records import EntryKind, Notes, Status, TaskNotes
from taskquorum.agent.step_inputs.digests import BRANCH
from taskquorum.common.json_values import encode
from taskquorum.common.rewind import GENERATIONS_PER_REWIND, is_detail_row, is_input_row

CACHED_BYTES_MAX: Final = 32 << 20
"""Maximum total size of the histories that an agent caches between attempts. The oldest are evicted first."""
_ENTRY_BYTES: Final = 900
"""Approximate memory used by one entry, excluding its result."""

Group = tuple[str, str]
"""The name and key of a call. Calls with the same name and key form a group."""


class StepId(NamedTuple):
    """The stored identity of an entry. `n` distinguishes the entries that share a name and a key."""

    name: str
    key: str
    n: int

    def to_wire(self) -> dict[str, Any]:
        return {"name": self.name, "key": self.key, "n": self.n}

    def label(self, generation: int) -> str:
        """Returns the step's label in the task's output.

        `forget_steps` makes step ids start over, so the label includes `generation`, which changes with each such reset.
        """
        key = self.key and f"{self.key.removesuffix('/')}/"
        return f"{key}{self.name}{f'#{self.n + 1}' if self.n else ''}{f'@{generation + 1}' if generation else ''}"

    @classmethod
    def from_wire(cls, wire: Mapping[str, Any]) -> StepId:
        return cls(wire["name"], wire["key"], wire["n"])


class Replacement(NamedTuple):
    """A result that a retry or fork has given to a step, with the notes that identify the call of that step."""

    id: StepId
    fingerprint: str | None
    position: int
    result: bytes


@dataclass(slots=True, eq=False)
class Entry:
    """One step, effect, sleep, child, question or signal wait. `GET /tasks/{id}/steps` describes the fields."""

    id: StepId
    number: int = 0
    status: Status = "open"
    kind: EntryKind = "legacy"
    epoch: int = 0
    order: int = 0
    called_after: int = 0
    cancelled_after: int | None = None
    is_reopened: bool = False
    is_rewound: bool = False
    """True for an effect that a retry or fork from a step has kept."""
    parent: StepId | None = None
    notes: Notes = field(default_factory=dict)  # type: ignore[assignment]  # Calling `Notes` is slower.
    result: bytes = b"null"
    """The result, kept as JSON so that each attempt decodes its own copy."""
    error: Mapping[str, Any] | None = None
    child_id: str | None = None
    map_size: int = 0
    has_links: bool = False
    """True if links replace parts of `result`."""
    until_cluster_us: int = 0
    arrived_cluster_us: int = 0

    @property
    def group(self) -> Group:
        return self.id.name, self.id.key

    @property
    def origin(self) -> str:
        """The `Lineage.origin` of the branch that made the call."""
        return str(self.notes.get("inputs", {}).get(BRANCH, ""))

    @property
    def is_legacy(self) -> bool:
        return self.kind == "legacy"

    @property
    def has_outcome(self) -> bool:
        return self.status in ("completed", "failed")

    def describe(self, wire: Mapping[str, Any]) -> None:
        """Copies the fields that describe the call from a row, or from a record that the cluster has accepted."""
        if "kind" in wire:
            self.kind = wire["kind"]
            self.called_after = wire.get("called_after", 0)
            self.notes = wire.get("notes") or Notes()
            self.parent = StepId.from_wire(wire["parent"]) if wire.get("parent") else None


class History:
    """A task's journal entries up to `last_number`.

    An entry gets a higher number whenever it changes, so reading the rows after `last_number` brings the history up to date.
    """

    def __init__(self) -> None:
        self.entries: dict[StepId, Entry] = {}
        self.reads: dict[str, int] = {}
        """The keys that the task has read with `ctx.read`, each with the revision of its first read that is not settled."""
        self.read_numbers: dict[str, int] = {}
        """For each of those keys, the number of the first row that was recorded after the read."""
        self.written_revisions: Mapping[str, int] = {}
        """The revision of the task's own last write to each key."""
        self.tracked_reads: Mapping[str, Mapping[str, Any]] = {}
        """The cluster's record of the latest read of each key."""
        self.stale_rollbacks = 0
        self.notes: TaskNotes = {}
        self.last_number = 0
        self.generation = 0
        self.submit_revision = 0
        self.calls_ended = 0
        self.data_version = 0
        self.has_checkpoint = True
        """False if the task had no checkpoint when this run began."""
        self.rewound_after: int | None = None
        """The number of the last row before the checkpoint with which the last retry or fork from a step began.

        It is None if there was no such retry or fork, or if it happened before machine version 14.
        """
        self.version: str | None = None
        """The version of the agent that recorded the last step, or None if the cluster does not keep track of that."""
        self.attempts_left: int | None = None
        """Number of further attempts that the task gets if this one fails."""
        self.attempts_max = 0
        self.bytes = _ENTRY_BYTES
        self.input_rows: dict[str, int] = {}
        """The size of each extra row that holds a step's input, by its key. These rows are not entries."""
        self.details: dict[str, bytes] = {}
        """The contents of the extra rows that a replay needs, such as a step's large error, by their keys."""
        self.replacement: Replacement | None = None
        """The step whose result the last retry or fork has replaced, and the new result."""

    def continues(self, page: Mapping[str, Any]) -> bool:
        """Returns whether a page of journal rows can be added to this cached history.

        It cannot if the rows belong to another task with the same id, or if entries have been deleted since the history was read.
        """
        if not self.last_number:
            return True
        return page["generation"] == self.generation and self.submit_revision in (0, page["submit_revision"])

    def is_ordered(self, entry: Entry) -> bool:
        """Returns whether a replay delivers the entry in journal order.

        The order is unknown for calls made from threads and for entries written by earlier releases.
        """
        if not entry.is_legacy:
            return "unordered" not in entry.notes
        return bool(entry.order > self.notes.get("ordered_after", entry.order))

    def shows(self, step: StepId, status: str) -> bool:
        """Returns whether a step has got at least as far as a record with this status would have taken it."""
        if (entry := self.entries.get(step)) is None:
            return status in ("reopen", "reopen_at_retry")
        if status in ("completed", "failed"):
            return entry.has_outcome
        return status not in ("begun", "sleeping", "asked") or entry.status != "open" or entry.cancelled_after is not None

    def entry(self, step: StepId) -> Entry:
        """Returns the entry with this id, creating it if necessary."""
        if (entry := self.entries.get(step)) is None:
            entry = self.entries[step] = Entry(step)
            self.bytes += _ENTRY_BYTES
        return entry

    def set_result(self, entry: Entry, result: bytes) -> None:
        self.bytes += len(result) - len(entry.result)
        # The bytes that orjson returns can occupy ten times their length, so a copy is kept.
        entry.result = bytes(memoryview(result))

    def add_details(self, key: str, details: bytes) -> None:
        self.details[key] = bytes(memoryview(details))
        self.bytes += len(details)

    def add(self, page: Mapping[str, Any]) -> list[Entry]:
        """Merges a page of rows into the history, and returns the entries that changed."""
        changed = []
        for item in map(current_row, page["items"]):
            for key, revision in item.get("read_revisions", {}).items():
                self.reads.setdefault(key, revision)
                self.read_numbers.setdefault(key, item["number"])
            self.reads |= (item.get("notes") or {}).get("reread", {})
            if is_detail_row(item):
                self.add_details(item["key"], encode(item.get("result"), "step"))
            if is_input_row(item):
                self.input_rows[item["key"]] = item["notes"].get("bytes", 0)
                self.last_number = item["number"]
                continue
            entry = self.entry(StepId.from_wire(item))
            entry.describe(item)
            entry.number = item["number"]
            entry.status = item["status"]
            entry.epoch = item["epoch"]
            entry.order = item.get("order") or 0
            entry.cancelled_after = item.get("cancelled_after")
            entry.is_reopened = item.get("reopened", False)
            entry.is_rewound = item.get("rewound", False)
            entry.error = item.get("error") if entry.status == "failed" else None
            entry.child_id = item.get("child_id")
            entry.map_size = item.get("map_size", 0)
            entry.has_links = item.get("has_links", False)
            entry.until_cluster_us = item.get("until_cluster_us", 0)
            entry.arrived_cluster_us = item.get("arrived_cluster_us", 0)
            self.set_result(entry, encode(item.get("result"), "step"))
            self.last_number = entry.number
            changed.append(entry)
        self.last_number = page["next_after"] or page.get("last_number") or self.last_number
        self.generation = page["generation"]
        self.submit_revision = page["submit_revision"]
        self.calls_ended = page["calls_ended"]
        self.data_version = page.get("data_version", 0)
        self.rewound_after = page.get("rewound_after")
        self.version = page.get("version")
        self.written_revisions = page.get("written_revisions", {})
        self.stale_rollbacks = page.get("stale_rollbacks", 0)
        self._track_reads(page.get("reads", {}))
        given = page.get("replacement")
        # A replacement stays in the task's queue of signals, but applies only until the steps are rewound or forgotten again.
        if (
            isinstance(given, dict)
            and given.keys() == {*StepId._fields, "generation", "result", "fingerprint", "position"}
            and given["generation"] == self.generation - GENERATIONS_PER_REWIND
        ):
            result = encode(given["result"], "step")
            self.replacement = Replacement(StepId.from_wire(given), given["fingerprint"], given["position"], result)
        if "max_attempts" in page:
            self.attempts_max = page["max_attempts"]
            self.attempts_left = page["max_attempts"] - page["failures"] - 1
        return changed

    def _track_reads(self, tracked: Mapping[str, Mapping[str, Any]]) -> None:
        """Drops the settled reads, which the rows still list."""
        self.tracked_reads = tracked
        for key, read in tracked.items():
            if not read["settled_number"]:
                continue
            self.read_numbers[key] = read["from_number"]
            if read["is_open"]:
                self.reads[key] = read["revision"]
            else:
                self.reads.pop(key, None)


class HistoryCache:
    """Caches the histories of suspended tasks, so that a task that waits many times does not reload its journal each time."""

    def __init__(self) -> None:
        self._histories: dict[str, tuple[History, int]] = {}
        self._bytes = 0

    def take(self, task_id: str) -> History:
        history, size = self._histories.pop(task_id, (History(), 0))
        self._bytes -= size
        return history

    def keep(self, task_id: str, history: History) -> None:
        self.take(task_id)
        self._histories[task_id] = history, history.bytes
        self._bytes += history.bytes
        while self._bytes > CACHED_BYTES_MAX:
            self.take(next(iter(self._histories)))

    def clear(self) -> None:
        """Empties the cache. This is needed because a cluster that was restored from a backup may reuse journal entry numbers."""
        self._histories.clear()
        self._bytes = 0
