"""Remembers lists that grow from step to step, such as conversations, so that only their new items are digested.

To detect edits of old items, each list is compared with a saved copy. The copy has its own nested lists and dicts, but refers to
the same string objects. The comparison is fast, because Python does not read a string to compare it with itself.
"""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Hashable
from datetime import date, datetime
from enum import Enum
from typing import Any, Final, TypeVar
from uuid import UUID

from taskquorum.agent.step_inputs.value_walk import slots_of

T = TypeVar("T")

ITEMS_MIN: Final = 16
"""The shortest list that is digested incrementally. For a shorter list, it is faster to digest all items."""
LISTS_MAX = 2
HASHES_MAX = 8
_DEPTH_MAX: Final = 20
_UNCHANGING: Final = frozenset({int, bool, float, bytes, datetime, date, UUID})


class NotIncrementalError(Exception):
    """A list cannot be digested incrementally: an item's encoding may depend on other items, or its edits cannot be detected."""


class _Exactly:
    """Wraps an immutable value so that it equals only values of the same type and `repr`. Thus 1, 1.0 and True all differ."""

    __slots__ = ("value",)
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return other is self.value or (type(other) is type(self.value) and repr(other) == repr(self.value))


class _Fields:
    """A copy of the attributes of a dataclass or Pydantic model. It compares equal to the object until the object changes."""

    __slots__ = ("attributes", "kind", "slots")
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, value: Any, depth: int) -> None:
        kind: Any = type(value)
        self.kind = kind
        self.attributes = _copy(vars(value), depth) if self.kind.__dictoffset__ else None
        self.slots = [(name, _copy(getattr(value, name), depth)) for name, _ in slots_of(self.kind)]

    def __eq__(self, other: object) -> bool:
        if type(other) is not self.kind or (self.attributes is not None and self.attributes != other.__dict__):
            return False
        for name, copy in self.slots:  # noqa: SIM110 — a generator would double the time.
            if copy != getattr(other, name):
                return False
        return True


def _copy(value: Any, depth: int = 0) -> Any:
    kind = type(value)
    if kind is str or value is None:
        return value
    if kind in _UNCHANGING or isinstance(value, Enum):
        return _Exactly(value)
    if depth < _DEPTH_MAX:
        if kind is dict and {str}.issuperset(map(type, value)):
            return {key: one if type(one) is str else _copy(one, depth + 1) for key, one in value.items()}
        if kind is list or kind is tuple:
            return kind([_copy(one, depth + 1) for one in value])
        if dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_validator__"):
            return _Fields(value, depth + 1)
    raise NotIncrementalError


class ListHash:
    """An incremental hash of JSON text that contains a growing list. `add` hashes new items without rehashing the earlier ones.

    `extra` holds any data that the caller wants to keep with the hash.
    """

    __slots__ = ("_state", "count", "extra")

    def __init__(self, state: Any, extra: Any) -> None:
        self._state = state
        self.count = 0
        self.extra = extra

    def add(self, count: int, text: bytes | memoryview) -> None:
        """Appends `count` items to the hash. `text` is their encodings, separated by commas."""
        self._state.update(b"," if self.count else b"[")
        self._state.update(text)
        self.count += count

    def finish(self, tail: bytes = b"") -> Any:
        whole = self._state.copy()
        whole.update(b"]" + tail)
        return whole


class GrowingList:
    """A list as it was last seen, with running hashes of all its items so far."""

    def __init__(self, first: Any, length: int) -> None:
        self.first, self.length = first, length
        """`first` is the list's first item, by which the list is recognized. Its items are copied only once it is longer than
        `length`.

        Copying is slow, so it is worthwhile only for a list that grows.
        """
        self.copies: list[Any] = []
        self.digest = ""
        """The short digest of the items in `copies`, or an empty string if it has not been computed since an item was added."""
        self.is_json = True
        """True while all digested items are plain JSON. False once one is not, such as a Pydantic model."""
        self._hashes: dict[Hashable, ListHash] = {}

    def hash(self, new: Callable[[bytes], Any], name: str, head: bytes = b"", extra: Callable[[], Any] = tuple) -> ListHash:
        if (found := self._hashes.get((name, head))) is None:
            if len(self._hashes) >= HASHES_MAX:
                del self._hashes[next(iter(self._hashes))]
            found = ListHash(new(head), extra())
        self._hashes.pop((name, head), None)
        self._hashes[name, head] = found
        return found


class GrowingLists:
    """The long lists that one run of a task function has last passed to steps. Thread-safe."""

    def __init__(self) -> None:
        self._known: list[GrowingList] = []
        self._last: tuple[list[Any], GrowingList, list[Any]] | None = None
        self._lock = threading.Lock()

    def clear(self) -> None:
        self._known = []
        self._last = None

    def forget_last(self) -> None:
        self._last = None

    def has_digest(self, value: Any, digest: str) -> bool:
        """Returns whether the value is a known list that still has this digest."""
        try:
            for known in self._known if type(value) is list else ():
                # Check the digest twice, because another thread may extend `known` during the comparison.
                if known.digest == digest and known.copies == value and known.digest == digest:
                    return True
        except Exception:  # noqa: BLE001 — a foreign object can raise anything, and the list is digested again instead.
            return False
        return False

    def digest(self, value: list[Any], compute: Callable[[GrowingList, list[Any]], T], *, is_unchanged: bool = False) -> T | None:
        """Returns the result of `compute` if `value` extends a list seen earlier, or None if the caller must digest all of it.

        Copying is slower than digesting, so a list is copied only after it has been seen to grow. Pass `is_unchanged=True` to
        skip the check for edited items, if no user code has run since the previous call.
        """
        if not self._lock.acquire(blocking=False):
            return None
        try:
            last, self._last = self._last, None
            if is_unchanged and last is not None and last[0] is value:
                return compute(last[1], last[2])
            items = value.copy()
            known = self._continued_by(items)
            if known is None or not (known.copies or len(items) > known.length):
                return None
            for item in items[len(known.copies) :]:
                known.digest = ""
                known.copies.append(_copy(item))
            self._last = value, known, items
            return compute(known, items)
        except Exception:  # noqa: BLE001 — a foreign object can raise anything, and the whole list is digested instead.
            return None
        finally:
            self._lock.release()

    def _continued_by(self, items: list[Any]) -> GrowingList | None:
        for known in self._known:
            if known.copies == items[: len(known.copies)] if known.copies else known.first is items[0]:
                return known
        others = [one for one in self._known if one.first is not items[0]]
        # If old items were edited, copy the list again only after its length has doubled. Otherwise, a list that is edited before
        # every step would be copied every time.
        length = len(items) * (1 if len(others) == len(self._known) else 2)
        self._known = [GrowingList(items[0], length), *others][:LISTS_MAX]
        return None
