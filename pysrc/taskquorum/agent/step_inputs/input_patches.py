"""Stores the changes that a step makes to the task's own lists, dictionaries and data objects, and makes them again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import orjson

from taskquorum.agent.step_inputs import snapshots
from taskquorum.agent.step_inputs.digests import Digests, Value
from taskquorum.agent.step_inputs.snapshots import PatchError, Snapshot
from taskquorum.common.secret_values import has_secret

FIRST_PARTS, PARTS_PER_STEP = 50_000, 100
"""The allowance for copying inputs in one run of a function, and its growth with each step."""
RUN_BYTES_MAX: Final = 16 << 20
"""Maximum total size of a task's patches, which leaves most of its journal for results."""


class InputPatches:
    """Makes and applies the patches of one run of a task function."""

    def __init__(self, digests: Digests) -> None:
        self._digests = digests
        self._allowance = FIRST_PARTS
        self.stored_bytes = 0

    def snapshot(self, values: Sequence[Value]) -> Snapshot:
        """Copies a step's inputs. A change that is too deep inside them is missed, which the digests show in the replay."""
        self._allowance = max(0, self._allowance) + PARTS_PER_STEP
        snapshot = Snapshot(_root(values), self._digests, only_data=True, parts_max=self._allowance)
        self._allowance -= snapshot.parts
        return snapshot

    def patch(self, snapshot: Snapshot, bytes_max: int) -> str:
        """Returns the changes since the snapshot as JSON text, or raises PatchError if they may not be stored."""
        edits = snapshot.patch(omits_secrets=True)
        text = orjson.dumps(edits).decode()
        if snapshot.omitted or has_secret(text):
            raise PatchError("it holds a secret")
        if not edits:
            raise PatchError("it is not in a list, a dictionary or a data object")
        if not self._digests.knows_task_function or any(id(edited) in self._digests.outliving for edited in snapshot.edited):
            raise PatchError("other tasks can share the value")
        size = len(orjson.dumps(text))
        if size > min(bytes_max, RUN_BYTES_MAX - self.stored_bytes):
            raise PatchError("it is too large")
        self.stored_bytes += size
        return text

    def apply(self, values: Sequence[Value], text: str) -> None:
        self.stored_bytes += len(text)
        snapshots.apply(_root(values), orjson.loads(text), self._digests, checks=False)


def _root(values: Sequence[Value]) -> dict[str, Any]:
    """Returns one object that holds all inputs, so that an item keeps its identity if the step moves it between them."""
    variables = {f"{one.name}=": one.cell for one in values if one.cell is not None}
    return {one.name: one.value for one in values} | variables
