"""Records the changes that a step makes to the values of `ctx.watching`, and repeats them when a replay skips the step.

Steps that run at the same time share one snapshot of a value. Each of them records the changes since the previous one finished,
whichever step has made them, so a replay fails unless it can skip all of these steps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from taskquorum.agent.replay.branches import Branch, Branches
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.warnings import Report, WarningSink
from taskquorum.agent.step_inputs import snapshots
from taskquorum.agent.step_inputs.object_parts import is_scalar
from taskquorum.agent.step_inputs.snapshots import PatchError, Snapshot
from taskquorum.common.json_values import printable
from taskquorum.common.secret_values import is_secret_name

PATCH_BYTES_MAX: Final = 512 << 10
COMPARISONS_MAX: Final = 2_000
REASON_CHARACTERS_MAX: Final = 200
_REMEDY: Final = "Return the new value from the step, or keep it in a blob or a database."

CONTEXT_VARIABLE: Final = "the context variable "
"""The prefix of the name under which an adapter watches a context variable's value. Journals store these names."""
ASSIGNMENTS: Final = "a context variable"
"""The name under which an adapter watches the values that a tool assigns with `ContextVar.set`."""

watched: ContextVar[Mapping[str, Any] | None] = ContextVar("taskquorum_watched", default=None)
"""The values of the enclosing `ctx.watching` block."""


@dataclass(slots=True)
class _Group:
    """The running steps that watch one value."""

    snapshot: Snapshot
    running: set[DurableCall] = field(default_factory=set)
    last_writer: StepId | None = None
    is_parallel: bool = False
    is_mixed: bool = False
    """True if code outside the steps may have changed the value."""
    comparisons: int = 0


class Watching:
    """The watched values of one run of a task function."""

    def __init__(self, branches: Branches, warnings: WarningSink) -> None:
        self._branches = branches
        self._warnings = warnings
        self._groups: dict[tuple[int, DurableCall | None], _Group] = {}

    def _values(self, call: DurableCall) -> Iterator[tuple[str, Any, tuple[int, DurableCall | None]]]:
        return ((name, value, (id(value), call.outer)) for name, value in call.watched.items() if not is_scalar(value))

    def _around_timed_run(self, branch: Branch) -> Callable[[], None]:
        """Notices a change by code outside the steps. A replay makes that change by itself, at a moment that is not recorded."""
        digest = self._branches.digests.with_state
        groups = [one for (_, outer), one in self._groups.items() if outer is branch.home is branch.step and not one.is_mixed]
        before = [digest(one.snapshot.root) for one in groups]

        def compare() -> None:
            for group, old in zip(groups, before, strict=True):
                group.comparisons += 1
                group.is_mixed = group.comparisons > COMPARISONS_MAX or digest(group.snapshot.root) != old

        return compare

    def begin(self, call: DurableCall) -> None:
        for _, value, key in self._values(call):
            if key not in self._groups:
                self._groups[key] = _Group(Snapshot(value, self._branches.digests))
            self._groups[key].is_parallel |= bool(self._groups[key].running)
            self._groups[key].running.add(call)
            self._branches.around_timed_run = self._around_timed_run

    def end(self, call: DurableCall) -> None:
        for _, _, key in self._values(call):
            if (group := self._groups.get(key)) is not None:
                group.running.discard(call)
                if not group.running:
                    del self._groups[key]
        if not self._groups:
            self._branches.around_timed_run = None
        call.watched = {}

    def finish(self, call: DurableCall) -> bytes | None:
        """Returns the changes to store in an extra row, if there are any."""
        changes: dict[str, str] = {}
        for name, value, key in self._values(call):
            group = self._groups[key]
            try:
                patch = self._patch(call, name, group.snapshot)
                if not patch and group.last_writer is None and not group.snapshot.omitted:
                    continue
                if self._branches.digests.shared_name(value) is not None:
                    raise PatchError("the value was created outside the task function")
                if group.is_mixed:
                    raise PatchError("code outside the step may have made a part of it")
                others = [list(one) for one in (group.last_writer, *(one.id for one in group.running if patch)) if one]
                # The patch is stored as text, because it can be nested more deeply than a result may be.
                text = orjson.dumps([patch, others, group.is_parallel])
                if len(orjson.dumps(changes | {name: text.decode()})) > PATCH_BYTES_MAX:
                    raise PatchError(f"it is larger than {PATCH_BYTES_MAX >> 10} KiB")
                changes[name] = text.decode()
                group.last_writer = call.id
            except Exception as error:  # noqa: BLE001 — the user's objects can raise anything, which must not lose the result.
                reason = f"{call.title} has changed {name!r}, and a replay cannot repeat that change, because {_reason(error)}"
                reporter(self._warnings, self._warnings.caution, name)("step_changes_input", f"{reason}. {_REMEDY}")
                if not is_unasked(name) and self._branches.digests.shared_name(value) is None:
                    call.extra_notes["unstored"] = [
                        "step_changes_input",
                        f"{printable(reason, REASON_CHARACTERS_MAX)}. {_REMEDY}",
                    ]
            call.values = [one for one in call.values if one.value is not value]  # The digests must not report it again.
            if len(group.running) > 1:
                group.snapshot = Snapshot(value, self._branches.digests)
        self.end(call)
        return orjson.dumps(changes) if changes else None

    def _patch(self, call: DurableCall, name: str, snapshot: Snapshot) -> list[Any]:
        """Returns the changes that may be stored, and warns about those that may not."""
        patch = snapshot.patch(omits_secrets=is_unasked(name))
        if patch and is_unasked(name) and is_secret_name(variable := name.removeprefix(CONTEXT_VARIABLE)):
            snapshot.omitted.append(variable)
            patch = []
        if snapshot.has_changed_client:
            reason = f"{call.title} has changed a client in {name!r}, and a replay cannot repeat that change"
            reporter(self._warnings, self._warnings.caution, name)("step_changes_input", f"{reason}. {_REMEDY}")
        if snapshot.omitted:
            self._warnings.warn(
                "step_changes_input",
                f"{call.title} has changed {name!r}, and a replay cannot repeat that change in full, because the value of "
                f"{snapshot.omitted[0]!r:.100} is a secret and is not stored. Get the secret again wherever it is missing.",
            )
        return patch

    def restore(self, call: DurableCall, entry: Entry, history: History) -> None:
        """Repeats the changes of a skipped step, once."""
        values, call.watched = call.watched, {}
        if not values:
            return
        if (row := history.details.get(entry.notes["patch"][0])) is None:
            self._warnings.loss("change_lost", _not_repeated(call, PatchError("its record is missing")))
            return
        for name, text in orjson.loads(row).items():
            report = reporter(self._warnings, self._warnings.loss, name)
            try:
                patch, others, is_parallel = orjson.loads(text)
                digests = self._branches.digests
                snapshots.apply(values[name], patch, digests, checks=not is_parallel, omits_secrets=is_unasked(name))
            except Exception as error:  # noqa: BLE001 — a deploy may have changed the value's classes in any way.
                report("change_lost", _not_repeated(call, error))
                continue
            if not all(history.shows(StepId(*one), "completed") for one in others):
                reason = f"{name!r} was changed while {call.title} ran beside a step that now runs again"
                report("change_lost", f"{reason}, so a change can be repeated or lost. Run such steps one at a time.")


def is_unasked(name: str) -> bool:
    """Returns whether the SDK has chosen to watch the value with this name, without being asked by the program."""
    return name == ASSIGNMENTS or name.startswith(CONTEXT_VARIABLE)


def reporter(warnings: WarningSink, usual: Report, *names: str) -> Report:
    """Returns the function that reports a lost change to these values. One that the SDK chose to watch never fails the task."""
    return warnings.warn if all(map(is_unasked, names)) else usual


def _not_repeated(call: DurableCall, error: Exception) -> str:
    return f"the replay cannot repeat a change of {call.title} to a watched value, because {_reason(error)}. {_REMEDY}"


def _reason(error: Exception) -> str:
    return str(error) if isinstance(error, PatchError) else f"of {error!r:.100}"
