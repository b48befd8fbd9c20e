"""Records the changes that a step makes to the values of `ctx.watching`, and repeats them when a replay skips the step.

Steps that run at the same time share one snapshot of a value. Each of them records the changes since the previous one finished,
whichever step has made them, so a replay warns unless it can skip all of these steps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final

import orjson

from taskquorum.agent.steps import snapshots
from taskquorum.agent.steps.call import Call
from taskquorum.agent.steps.digests import Digests
from taskquorum.agent.steps.history import Entry, History, StepId
from taskquorum.agent.steps.object_parts import is_scalar
from taskquorum.agent.steps.snapshots import PatchError, Snapshot

PATCH_BYTES_MAX: Final = 512 << 10
_REMEDY: Final = "Return the new value, and assign it outside the step."

watched: ContextVar[Mapping[str, Any] | None] = ContextVar("taskquorum_watched", default=None)
"""The values of the enclosing `ctx.watching` block."""


@dataclass(slots=True)
class _Group:
    """The running steps that watch one value."""

    snapshot: Snapshot
    running: set[Call] = field(default_factory=set)
    last_writer: StepId | None = None
    is_parallel: bool = False


class Watching:
    """The watched values of one run of a task function."""

    def __init__(self, digests: Callable[[], Digests], caution: Callable[[str, str], None]) -> None:
        self._digests, self._caution = digests, caution
        self._groups: dict[tuple[int, Call | None], _Group] = {}

    def _values(self, call: Call) -> Iterator[tuple[str, Any, tuple[int, Call | None]]]:
        return ((name, value, (id(value), call.outer)) for name, value in call.watched.items() if not is_scalar(value))

    def _snapshot(self, value: Any) -> Snapshot:
        digests = self._digests()
        return Snapshot(value, lambda part: digests.shared_name(part) is not None, digests.with_state)

    def begin(self, call: Call) -> None:
        for _, value, key in self._values(call):
            if key not in self._groups:
                self._groups[key] = _Group(self._snapshot(value))
            self._groups[key].is_parallel |= bool(self._groups[key].running)
            self._groups[key].running.add(call)

    def end(self, call: Call) -> None:
        for _, _, key in self._values(call):
            if (group := self._groups.get(key)) is not None:
                group.running.discard(call)
                if not group.running:
                    del self._groups[key]
        call.watched = {}

    def finish(self, call: Call, delivered: int) -> bytes | None:
        """Returns the changes to store in an extra row, if there are any. The step's note `patch` gets the key of that row."""
        changes: dict[str, str] = {}
        for name, value, key in self._values(call):
            group = self._groups[key]
            try:
                if not (patch := group.snapshot.patch()) and group.last_writer is None:
                    continue
                if self._digests().shared_name(value) is not None:
                    raise PatchError("the value was created outside the task function")
                others = [list(one) for one in (group.last_writer, *(one.id for one in group.running if patch)) if one]
                # The patch is stored as text, because it can be nested more deeply than a result may be.
                text = orjson.dumps([patch, others, group.is_parallel])
                if len(orjson.dumps(changes | {name: text.decode()})) > PATCH_BYTES_MAX:
                    raise PatchError(f"it is larger than {PATCH_BYTES_MAX >> 10} KiB")
                changes[name], group.last_writer = text.decode(), call.id
            except Exception as error:  # noqa: BLE001 — the user's objects can raise anything, which must not lose the result.
                reason = f"{call.title} has changed {name!r}, and a replay cannot repeat that change, because {_reason(error)}"
                self._caution("step_changes_input", f"{reason}. {_REMEDY}")
            call.values = [one for one in call.values if one.value is not value]  # The digests must not report it again.
            if len(group.running) > 1:
                group.snapshot = self._snapshot(value)
        self.end(call)
        if not changes:
            return None
        row = orjson.dumps(changes)
        call.extra_notes["patch"] = [blake2b(repr(call.id).encode() + row, digest_size=16).hexdigest(), delivered]
        return row

    def restore(self, call: Call, entry: Entry, history: History) -> None:
        """Repeats the changes of a skipped step, once."""
        values, call.watched = call.watched, {}
        try:
            for name, text in orjson.loads(history.details[entry.notes["patch"][0]]).items() if values else ():
                patch, others, is_parallel = orjson.loads(text)
                snapshots.apply(values[name], patch, checks=not is_parallel)
                if not all(history.shows(StepId(*one), "completed") for one in others):
                    reason = f"{name!r} was changed while {call.title} ran beside a step that now runs again"
                    self._caution("change_lost", f"{reason}, so a change can be repeated or lost. Run such steps one at a time.")
        except Exception as error:  # noqa: BLE001 — a deploy may have changed the value's classes in any way.
            reason = f"the replay cannot repeat a change of {call.title} to a watched value, because {_reason(error)}"
            self._caution("change_lost", f"{reason}. {_REMEDY}")


def _reason(error: Exception) -> str:
    return str(error) if isinstance(error, PatchError) else f"of {error!r:.100}"
