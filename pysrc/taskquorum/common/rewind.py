"""Works out what a retry or a fork does to a task's recorded steps, given the rows of `GET /tasks/{id}/steps`.

The rules are those of `rewind.rs` and `tolerated_failures.rs` in `rust/machine/src/steps`. The server uses them for previews,
and `taskquorum.testing` for its in-memory journal.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, Literal

from taskquorum.errors import InvalidError

type EntryId = tuple[str, str, int]
"""The name, key and count that identify an entry."""
type Rows = Mapping[EntryId, Mapping[str, Any]]
type Action = Literal["keep", "run_again", "replace", "verify"]

OUTCOMES: Final = ("completed", "failed")
REPLACEMENT_SIGNAL: Final = "taskquorum.result"
"""The signal that carries a replaced result to the agent. The first page of a task's steps shows it as `replacement`."""
REPLACEMENT_BYTES_MAX: Final = 60 << 10
"""Maximum size of a replaced result. A signal holds 64 KiB, and the step's identity needs the rest."""
GENERATIONS_PER_REWIND: Final = 2
"""A retry or fork from a step raises the generation of the task's steps by this number."""


def entry_id(wire: Mapping[str, Any]) -> EntryId:
    return wire["name"], wire.get("key", ""), wire.get("n", 0)


def position(row: Mapping[str, Any]) -> int:
    return int(row["order" if "order" in row else "number"])


def is_detail_row(row: Mapping[str, Any]) -> bool:
    """Returns whether the row holds a large error, changes to watched values or an unfinished stream, which a replay needs."""
    return is_input_row(row) and row["name"] in ("error", "changes", "stream")


def is_input_row(row: Mapping[str, Any]) -> bool:
    """Returns whether the row only holds the recorded input of the step around it."""
    return "is_input" in (row.get("notes") or ())


def numbered(rows: Rows, number: int, field: str = "/from_step") -> EntryId:
    """Returns the entry with this number. Raises InvalidError if there is none."""
    for entry, row in rows.items():
        if row["number"] == number:
            return entry
    raise InvalidError(
        f"the task has no step with the number {number}. List the task's steps to find the right number.", field=field
    )


def enclosing(rows: Rows, entry: EntryId) -> list[EntryId]:
    """Returns the steps around an entry, the innermost first."""
    found = {entry: None}
    row = rows[entry]
    while "parent" in row and (outer := entry_id(row["parent"])) in rows and outer not in found:
        found[outer] = None
        row = rows[outer]
    return list(found)[1:]


def rewound(rows: Rows, start: EntryId) -> list[EntryId]:
    """Returns the entries that a retry from `start` undoes: itself, those around and inside it, and those called after it."""
    around = enclosing(rows, start)
    ended = [entry for entry in around if {"order", "cancelled_after"} & rows[entry].keys()]
    later = {entry for entry, row in rows.items() if any(_follows(row, rows[one]) for one in (start, *ended[:1]))} | {start}
    return sorted(with_nested(rows, later) | set(around), key=lambda entry: position(rows[entry]))


def is_failed_child(row: Mapping[str, Any]) -> bool:
    """Returns whether a child task, a graph or an item of a long `gather` has failed while the function waited for it."""
    return row["status"] == "failed" and is_awaited(row)


def is_awaited(row: Mapping[str, Any]) -> bool:
    """Returns whether the row has children for which the function has not stopped waiting."""
    return "kind" in row and _has_children(row) and "cancelled_after" not in row


def _has_children(row: Mapping[str, Any]) -> bool:
    return "child_id" in row or "map_size" in row


def rewound_to_calls(rows: Rows, calls: Collection[EntryId]) -> tuple[list[EntryId], list[EntryId]]:
    """Returns what a retry does to a completed task that has tolerated failures in these calls.

    The first list has the entries that are undone. The second has the calls that continue their children, the earliest first.
    """
    first, *others = sorted(calls, key=lambda entry: position(rows[entry]))
    undone = set(rewound(rows, first)) - {first}
    continued = [first, *(entry for entry in others if entry not in undone)]
    undone.update(outer for entry in continued for outer in enclosing(rows, entry))
    return sorted(undone, key=lambda entry: position(rows[entry])), continued


def has_run_work(row: Mapping[str, Any]) -> bool:
    """Returns whether the row is a step or an effect that has run. One that ran after a cancellation prevents a plain retry."""
    is_work = row.get("kind", "step") in ("step", "effect") and not _has_children(row)
    return is_work and row["status"] in (*OUTCOMES, "begun")


def with_nested(rows: Rows, outer: Iterable[EntryId]) -> set[EntryId]:
    """Returns the given entries and all entries inside them. The time does not depend on how deeply the steps are nested."""
    inner: dict[EntryId, list[EntryId]] = {}
    for entry, row in rows.items():
        if "parent" in row:
            inner.setdefault(entry_id(row["parent"]), []).append(entry)
    found = list(outer)
    for entry in found:
        found += inner.pop(entry, ())
    return set(found)


def _follows(row: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Returns whether `row` was called after the function had received the outcome of `other`."""
    if "kind" not in other:
        return "kind" in row or position(row) > position(other)
    if "kind" not in row:
        return False
    if "cancelled_after" in other:
        return (row.get("called_after", 0), row["number"]) > (other["cancelled_after"], other["number"])
    return other["status"] in OUTCOMES and row.get("called_after", 0) >= position(other)


def reopens_at_retry(row: Mapping[str, Any], last_called_after: int) -> bool:
    """Returns whether any retry runs a failed or cancelled call again, because no later call depends on its error."""
    if "reopens_at_retry" in row:
        return True
    if "cancelled_after" in row:
        return bool(last_called_after <= row["cancelled_after"])
    return row["status"] == "failed" and ("kind" not in row or last_called_after < position(row))


def is_done_effect(row: Mapping[str, Any]) -> bool:
    return row.get("kind") == "effect" and row["status"] == "completed"


def can_replace(rows: Rows, entry: EntryId) -> bool:
    """Returns whether a retry from this entry reaches its function, so that a new result can take the function's place."""
    return entry in replaceable(rows)


def replaceable(rows: Rows) -> set[EntryId]:
    """Returns all entries whose results can be replaced."""
    done = with_nested(rows, (entry for entry, row in rows.items() if is_done_effect(row)))
    return {
        entry
        for entry, row in rows.items()
        if entry not in done and row.get("kind") in ("step", "effect") and not is_input_row(row) and not is_state_log(row)
    }


def is_state_log(row: Mapping[str, Any]) -> bool:
    """Returns whether the row holds a framework's own state, which `ctx.state_log` has saved."""
    return set(row.get("notes", ())) == {"optional", "unordered"}


def based_on_inputs(rows: Rows) -> set[EntryId]:
    """Returns the entries that are undone when the task's inputs change, which are all except received answers and signals."""
    return {entry for entry, row in rows.items() if row.get("kind") not in ("question", "signal") or row["status"] != "completed"}


def actions(rows: Rows, undone: set[EntryId], *, has_returned: bool, keeps_waits: bool) -> dict[EntryId, Action]:
    """Returns what happens to each entry when the task runs again.

    Args:
        rows: The task's rows.
        undone: The entries that the retry undoes, from `rewound` or `based_on_inputs`.
        has_returned: Whether the task's function has returned, and has therefore handled all recorded errors.
        keeps_waits: Whether unfinished children and open questions stay as they are, as in the retry of a parked task.
    """
    last_called_after = max((row["number"] if has_returned else row.get("called_after", 0) for row in rows.values()), default=0)
    found: dict[EntryId, Action] = {}
    for entry, row in rows.items():
        if entry in undone or reopens_at_retry(row, last_called_after):
            is_kept = row["status"] == "completed" and (entry not in undone or is_done_effect(row))
        else:
            is_waiting = row["status"] == "sleeping" or (keeps_waits and row["status"] in ("called", "asked"))
            is_kept = is_waiting or row["status"] in OUTCOMES or "cancelled_after" in row
        is_in_doubt = row.get("kind") == "effect" and row["status"] in ("begun", "failed")
        found[entry] = "keep" if is_kept else "verify" if is_in_doubt else "run_again"
    # The function of a step that keeps its outcome is not called, so nothing inside it runs.
    kept = with_nested(rows, (entry for entry, action in found.items() if action == "keep"))
    return {entry: "keep" if entry in kept else action for entry, action in found.items()}
