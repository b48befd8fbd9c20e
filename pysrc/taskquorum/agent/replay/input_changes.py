"""Handles the changes that a step makes to its inputs. A replay skips the step, so it must repeat them or report their loss.

Changes are stored only if the step ran alone, because otherwise nobody can tell who has made them.
"""

from __future__ import annotations

import annotationlib
import contextlib
import functools
import inspect
from collections.abc import Sequence
from typing import Any, Final

from taskquorum.agent.replay.call import THREAD, DurableCall, ModelWork
from taskquorum.agent.replay.host import Host
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.replay.watching import reporter
from taskquorum.agent.step_inputs.digests import ANY, NAME_BYTES_MAX, Digests, Value, shown, without_clients
from taskquorum.agent.step_inputs.input_patches import CELL, InputPatches
from taskquorum.agent.step_inputs.small_copies import SmallCopies, are_unchanged, small_copies
from taskquorum.agent.step_inputs.snapshots import PatchError, Snapshot
from taskquorum.agent.step_inputs.value_walk import ATOMS
from taskquorum.common.protocol import SAFE_DEFAULTS_VERSION
from taskquorum.common.secret_values import is_secret_name

CHANGES_MAX: Final = 4
"""Maximum number of changed inputs that a step's record lists."""
PATCH_BYTES_MAX: Final = 250 << 10
"""Maximum size of a step's changes. The cluster allows 256 KiB for all notes of a step."""
OLD_PATCH_BYTES_MAX: Final = 300
"""The same limit while the cluster is at machine version 14, which allows 2 KiB."""
CANCELLED: Final = -1
"""Stands for the position at which a step has ended, if it was cancelled."""

_FAILS: Final = ", and fails"
_REMEDY: Final = "Return the new value, and assign it outside the step."

type Before = tuple[int, Snapshot | SmallCopies | None] | None
"""The number of times that the task's own code had run before a step, and a copy of the step's inputs if it began alone. It is
None if no input can change.
"""


class InputChanges:
    """Compares the inputs of each step before and after its function runs."""

    def __init__(self, ledger: Ledger, state: Host, warnings: WarningSink) -> None:
        self._ledger = ledger
        self._state = state
        self._branches = state.branches
        self._warnings = warnings
        self._alone: list[DurableCall] = []
        """The running step beside which no other has started, and the enclosing steps for which the same is true."""

    @property
    def _digests(self) -> Digests:
        return self._branches.digests

    @functools.cached_property
    def _patches(self) -> InputPatches:
        return InputPatches(self._digests)

    def before_run(self, call: DurableCall) -> Before:
        """Warns if the step is about to see a value that lacks an earlier change. Returns the argument for `after_run`."""
        if self._alone:
            self._alone = [step for step in self._alone if call.is_inside(step)]
        for _, value, _, cell in call.values:
            if cell is not None or type(value) not in ATOMS:
                break
        else:
            return None
        for input_ in call.values if self._digests.changed else ():
            if step := self._digests.lost_by(input_):
                reason = f"{call.title} runs with {_shown(call, [input_.name])} as it was before {step} changed it"
                report = reporter(self._warnings, self._warnings.caution, input_.name)
                report("change_lost", f"{reason}, because a replay skips that step. Return the new value from it.")
        if self._branches.spawned or call.is_timed:
            call.values = self._digests.again(call.values)
        return self._branches.runs, self._snapshot(call)

    def _snapshot(self, call: DurableCall) -> Snapshot | SmallCopies | None:
        function: object = call.work and call.work.function
        has_rival = call.branch == THREAD or any(step is not call and not call.is_inside(step) for step in self._ledger.running)
        if has_rival or isinstance(function, ModelWork):
            return None
        with contextlib.suppress(Exception):  # The user's objects can raise anything, which must not fail the step.
            copies = None if call.watched else small_copies(call.values)
            snapshot = self._patches.snapshot(_own(call)) if copies is None else copies
            self._alone.append(call)
            return snapshot
        return None

    def after_run(self, call: DurableCall, before: Before, delivered: int) -> None:
        """Notes the inputs that have changed while the step ran, and stores the changes if it can.

        `delivered` is the position of the last outcome that the function has received, or `CANCELLED`.
        """
        if before is None:
            return
        runs, snapshot = before
        if isinstance(snapshot, list):
            if are_unchanged(snapshot):
                return
            snapshot = self._patches.snapshot_of_copies(call.values, snapshot)
        pairs = zip(call.values, self._digests.again(call.values), strict=True)
        differing = [(old, new) for old, new in pairs if old.digest not in (new.digest, ANY)]
        changed = [(old, new) for old, new in differing if without_clients(old.digest) != without_clients(new.digest)]
        has_run_other_code = self._branches.runs != runs
        if differing and not changed and not has_run_other_code:
            self._caution(call, [old.name for old, _ in differing], "it is the state of a client", "")
        if changed:
            _note_changed(call, changed, delivered)
        if has_run_other_code:
            return  # That code may have made the change, and then makes it again in a replay.
        if snapshot is not None and call in self._alone and delivered != CANCELLED:
            self._store(call, snapshot, [old.name for old, _ in changed])
        elif changed:
            self._caution(call, [old.name for old, _ in changed], "it was cancelled, or other steps ran at the same time", _FAILS)

    def _store(self, call: DurableCall, snapshot: Snapshot, changed: list[str]) -> None:
        """`changed` names the inputs whose digests differ. Digests miss a dictionary's new order, and skip large values."""
        has_large_notes = self._state.requests.machine_version >= SAFE_DEFAULTS_VERSION
        uncompared = [one.name for one in call.values if one.digest == ANY and not self._digests.lost_by(one)]
        try:
            patch = self._patches.patch(snapshot, PATCH_BYTES_MAX if has_large_notes else OLD_PATCH_BYTES_MAX)
            edited = {str(path[0]).removeprefix(CELL) for path in snapshot.edited}
            if patch is None and changed:
                raise PatchError("it is not in a list, a dictionary or a data object, or lies too deep in a large input")
            if any(is_secret_name(_parameter_of(call, name)) for name in edited):
                raise PatchError("it holds a secret")
        except Exception as error:  # noqa: BLE001 — the user's objects can raise anything, which must not lose the result.
            reason = str(error) if isinstance(error, PatchError) else f"of {error!r:.100}"
            if changed or uncompared:
                self._caution(call, changed or uncompared, reason, _FAILS)
            if uncompared and not changed:
                call.extra_notes["unstored"] = ["step_changes_input", _lost(call, uncompared)]
            return
        if patch is not None:
            call.extra_notes["input_patch"] = patch
            if not changed:
                _note_changed(call, [(one, one) for one in call.values if one.name in edited], self._ledger.delivered)

    def _caution(self, call: DurableCall, names: list[str], reason: str, consequence: str) -> None:
        change = f"{call.title} has changed {_shown(call, names)}, and that change is not stored, because {reason}"
        report = reporter(self._warnings, self._warnings.caution, *names)
        report("step_changes_input", f"{change}. A replay skips the step, so it lacks the change{consequence}. {_REMEDY}")

    def on_replayed(self, call: DurableCall, notes: Notes, delivered: int) -> None:
        """Repeats the changes of a skipped step, or reports the inputs that lack them."""
        changed = notes["changed"]
        changed_to: list[Any] = notes.get("changed_to", [CANCELLED])
        finished_at, *afterwards = changed_to
        named = [one for one in call.values if one.name[:NAME_BYTES_MAX] in changed]
        suspects = [one for one in named if ANY not in (one.digest, changed[one.name[:NAME_BYTES_MAX]])]
        current = self._digests.again(suspects)
        is_as_before = all(_is_among(now, [changed[now.name[:NAME_BYTES_MAX]]]) for now in current)
        if "input_patch" in notes and is_as_before:
            try:
                self._patches.apply(_own(call), notes["input_patch"])
            except Exception:  # noqa: BLE001 — a deploy may have changed the classes, or `match=` now leaves the inputs out.
                return self._report_loss(call, named)
            current = self._digests.again(suspects)
        has_run_alone = "input_patch" in notes or finished_at == delivered
        lost = [
            now
            for at_call, now in zip(suspects, current, strict=True)
            if not _is_among(now, afterwards)
            and (has_run_alone or _is_among(now, [at_call.digest, changed[now.name[:NAME_BYTES_MAX]]]))
        ]
        self._report_loss(call, lost)

    def _report_loss(self, call: DurableCall, lost: list[Value]) -> None:
        for value in lost:
            self._digests.mark(value, call.title)
        if not (names := [one.name for one in lost]):
            return
        if self._digests.knows_task_function:
            reporter(self._warnings, self._warnings.loss, *names)("step_changes_input", _lost(call, names))
        else:
            self._warnings.caution("step_changes_input", _lost(call, names))


def _note_changed(call: DurableCall, changed: list[tuple[Value, Value]], delivered: int) -> None:
    listed = changed[:CHANGES_MAX]
    call.extra_notes["changed"] = {old.name[:NAME_BYTES_MAX]: old.digest for old, _ in listed}
    call.extra_notes["changed_to"] = [delivered, *(new.digest for _, new in listed)]


def _lost(call: DurableCall, names: list[str]) -> str:
    reason = f"{call.title} has changed {_shown(call, names)}. A replay skips the step, so that change is lost"
    advice = "Then retry the task from that step. If the change does not matter, add match=None to the call and retry."
    return f"{reason}. {_REMEDY} {advice}"


def _parameter_of(call: DurableCall, name: str) -> str:
    """Returns the name that the step's function has for an input. `name` is a position, or already such a name."""
    if name.isdigit() and call.work is not None:
        with contextlib.suppress(TypeError, ValueError, IndexError):
            signature = inspect.signature(call.work.function, annotation_format=annotationlib.Format.STRING)
            return list(signature.parameters)[int(name) - 1]
    return name


def _own(call: DurableCall) -> list[Value]:
    """Returns the call's inputs without the values of `ctx.watching`, whose changes watching.py stores."""
    watched: list[Any] = list(call.watched.values())
    return [one for one in call.values if not any(one.value is value for value in watched)]


def _is_among(value: Value, digests: Sequence[str]) -> bool:
    return without_clients(value.digest) in map(without_clients, digests)


def _shown(call: DurableCall, names: list[str]) -> str:
    return shown(names, call.work and call.work.function)
