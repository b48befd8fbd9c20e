"""Applies `POST /tasks/{id}/retry` to an in-memory journal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskquorum.common.rewind import EntryId, enclosing, entry_id, numbered, position, reopens_at_retry, rewound, rewound_to_calls
from taskquorum.testing.step_store import StepStore


def reopen_for_retry(store: StepStore) -> None:
    """Prepares the journal of a failed or cancelled task for a manual retry.

    Failed and cancelled calls that no later call depends on are reset so that they run again, and so are unfinished waits.
    """
    store.generation += 1
    store.open_calls.clear()
    for entry, row in list(store.rows.items()):
        status = row["status"]
        if not store.first_entry_number:
            if status in ("failed", "called"):
                store.delete(entry)
                if "child_id" in row:
                    store.rewrite(entry, {}, status="open", child_id=row["child_id"])
        elif status == "asked" or _is_reopened(store, entry):
            store.reopen(entry, **({"status": "open"} if status == "called" else {}))
        elif status == "called":
            store.mark(entry, status="open", reopened=True)


def _is_reopened(store: StepStore, entry: EntryId) -> bool:
    row = store.rows[entry]
    is_reopened = reopens_at_retry(row, store.last_called_after)
    if not is_reopened or entry not in store.effects or {"kind", "reopens_at_retry", "cancelled_after"} & row.keys():
        return is_reopened
    # Rows from earlier releases do not record the order of calls. For a failed effect, assume that any later row of that format
    # depends on its error.
    return store.last_called_after < position(row) and position(row) + 1 >= store.first_entry_number


def rewind(store: StepStore, from_step: int, has_returned: bool) -> list[dict[str, Any]]:
    """Deletes an entry, the entries nested in it and the entries called after its outcome. Returns the effects that were kept."""
    start = numbered(store.rows, from_step)
    return _undo(store, rewound(store.rows, start), set(enclosing(store.rows, start)), has_returned)


def rewind_to_calls(store: StepStore, calls: list[EntryId]) -> list[dict[str, Any]]:
    """Resets a completed task's failed calls, and deletes the entries that followed. Returns the effects that were kept."""
    affected, continued = rewound_to_calls(store.rows, calls)
    around = {outer for entry in continued for outer in enclosing(store.rows, entry)}
    kept = _undo(store, affected, around, has_returned=True)
    for entry in continued:
        store.reopen(entry, status="open")
    return kept


def _undo(store: StepStore, affected: list[EntryId], around: set[EntryId], has_returned: bool) -> list[dict[str, Any]]:
    store.generation += 1
    store.rewound_after = store.checkpoint_number
    if has_returned:
        store.last_called_after = store.last_number
    for entry in reversed(affected):
        store.return_signal(entry)
    kept = []
    for entry in affected:
        if entry in store.effects:
            store.reopen(entry)
            store.rows[entry]["rewound"] = True
            kept.append({name: store.rows[entry][name] for name in ("number", "name", "key", "n")})
        elif entry in around:
            store.reopen(entry, status="open")
        else:
            store.delete(entry)
    return kept


def restore_last_error(store: StepStore) -> None:
    """Gives the step that has failed the task its error back. The agent removed it so that a retry would run the step again."""
    raised_by = store.notes.get("raised_by")
    if not isinstance(raised_by, Mapping) or not {"name", "order", "error"} <= raised_by.keys():
        return
    row = store.rows.get(entry_id(raised_by))
    if row is not None and row["status"] in ("open", "begun") and row.pop("reopened", False):
        row.update(status="failed", error=raised_by["error"], order=raised_by["order"])
