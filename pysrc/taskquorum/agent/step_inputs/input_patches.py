"""Stores the changes that a step makes to the task's own lists, dictionaries and data objects, and makes them again."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import orjson

from taskquorum.agent.step_inputs import snapshots
from taskquorum.agent.step_inputs.digests import Digests, Value
from taskquorum.agent.step_inputs.small_copies import SmallCopies
from taskquorum.agent.step_inputs.snapshots import PatchError, Snapshot
from taskquorum.common.secret_values import has_secret

FIRST_OBJECTS, OBJECTS_PER_STEP = 20_000, 50
"""A step's inputs are copied to detect changes. A run may copy `FIRST_OBJECTS` objects, plus `OBJECTS_PER_STEP` for each step."""
FIRST_SEARCHED, SEARCHED_PER_PATCH = 20_000, 50
"""Bounds the time that a run spends listing the objects that outlive the task.

A run may list `FIRST_SEARCHED` objects, plus `SEARCHED_PER_PATCH` for each patch. Beyond that, it reuses its latest list.
"""
RUN_BYTES_MAX: Final = 16 << 20
"""Maximum total size of a task's patches, which leaves most of its journal for results."""
CELL: Final = "cell."
"""The start of the name under which a patch addresses a `nonlocal` variable itself, rather than its value."""


class InputPatches:
    """Makes and applies the patches of one run of a task function."""

    def __init__(self, digests: Digests) -> None:
        self._digests = digests
        self._allowance = FIRST_OBJECTS
        self._full_depth = 1
        """The deepest level at which a step has changed an input. Inputs are copied down to it whatever the allowance."""
        self._search_allowance = FIRST_SEARCHED
        self._outliving: dict[int, Any] = {}
        self.stored_bytes = 0

    def snapshot(self, values: Sequence[Value]) -> Snapshot:
        """Copies a step's inputs. A change that is too deep inside them is missed, which the digests show in the replay."""
        self._allowance = max(0, self._allowance) + OBJECTS_PER_STEP
        root = _root(values)
        snapshot = Snapshot(root, self._digests, only_data=True, objects_max=self._allowance, full_depth=self._full_depth)
        self._allowance -= len(snapshot)
        return snapshot

    def snapshot_of_copies(self, values: Sequence[Value], copies: SmallCopies) -> Snapshot:
        return Snapshot(_root(values), self._digests, only_data=True, earlier=copies)

    def patch(self, snapshot: Snapshot, bytes_max: int) -> str | None:
        """Returns the changes since the snapshot as JSON text, if there are any. Raises PatchError if they may not be stored."""
        edits = snapshot.patch(omits_secrets=True)
        if not edits and not snapshot.omitted:
            return None
        text = orjson.dumps(edits).decode()
        if snapshot.omitted or has_secret(text):
            raise PatchError("it holds a secret")
        if self._is_shared(snapshot.edited.values()):
            raise PatchError("other tasks can share the value")
        size = len(orjson.dumps(text))
        if size > min(bytes_max, RUN_BYTES_MAX - self.stored_bytes):
            raise PatchError("it is too large")
        self.stored_bytes += size
        self._full_depth = max(self._full_depth, *map(len, snapshot.edited))
        return text

    def _is_shared(self, edited: Iterable[Any]) -> bool:
        self._search_allowance += SEARCHED_PER_PATCH
        if self._search_allowance >= len(self._outliving):
            self._outliving = self._digests.find_outliving()
            self._search_allowance -= len(self._outliving)
        return not self._digests.knows_task_function or any(id(one) in self._outliving for one in edited)

    def apply(self, values: Sequence[Value], text: str) -> None:
        self.stored_bytes += len(text)
        snapshots.apply(_root(values), orjson.loads(text), self._digests, checks=False)


def _root(values: Sequence[Value]) -> dict[str, Any]:
    """Returns one object that holds all inputs, so that an item keeps its identity if the step moves it between them."""
    variables = {f"{CELL}{one.name}": one.cell for one in values if one.cell is not None}
    return {one.name: one.value for one in values} | variables
