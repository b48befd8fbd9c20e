"""Identifies each coroutine of a task function in a way that is the same in every attempt."""

from __future__ import annotations

import dataclasses
import inspect
import types
import weakref
from hashlib import blake2b
from typing import Any, Final

from taskquorum.agent.step_inputs.digests import ANY, Digests, short_digest

_LABEL_VALUES_MAX: Final = 8
_LABELS_MAX: Final = 10_000
_WAVE_DEPTH_MAX: Final = 8


@dataclasses.dataclass(slots=True)
class _Siblings:
    """The coroutines with one label that a branch has created."""

    count: int = -1
    first: dict[str, Any] | None = None
    """The arguments of the first sibling in a batch. A batch ends when one of its coroutines starts."""
    varying: set[str] = dataclasses.field(default_factory=set)
    """The names of the arguments that differ within the batch."""


@dataclasses.dataclass(slots=True, eq=False)
class _Wave:
    """Coroutines that one branch has started, with their descendants. Its next wave begins only after they have all ended."""

    starter: object
    live: int = 0


class Lineage:
    """The name of one branch, and whether its calls have a fixed order."""

    __slots__ = (
        "__weakref__", "_above", "_batch", "_children", "_family", "_label", "_path", "_wave", "_waves", "is_timed", "origin",
        "was_queued",
    )  # fmt: skip

    def __init__(self) -> None:
        self.is_timed = False
        """True if a timer, I/O or another task has woken the branch beside others, so that its order depends on timing."""
        self.was_queued = False
        """True if the branch was last woken by a semaphore or a lock."""
        self.origin = ""
        """A digest of the arguments in which the branch and its parents differ from siblings with the same label."""
        self._family = [1]
        """The number of live branches that descend from the same task function or step function. They share this list."""
        self._children: dict[str, _Siblings] | None = None
        self._batch: tuple[_Siblings, set[str]] | None = None
        self._label: tuple[Lineage, str, int] | None = None
        self._path = ""
        self._above: tuple[weakref.ref[Lineage], ...] = ()
        self._wave: _Wave | None = None
        """The last wave that this branch has started."""
        self._waves: tuple[_Wave, ...] = ()
        """The waves to which this branch belongs, outermost first."""

    def child(self, coroutine: Any) -> Lineage:
        """Returns the lineage of a coroutine that this branch is about to start as an asyncio task."""
        arguments = dict(_arguments(coroutine))
        label = _describe(coroutine)
        child = Lineage()
        if self._children is None or len(self._children) > _LABELS_MAX:
            self._children = {}
        siblings = self._children.setdefault(label, _Siblings())
        siblings.count += 1
        if siblings.first is None:
            siblings.first = arguments
            siblings.varying = set()
        siblings.varying.update(name for name, one in arguments.items() if not _is_same(one, siblings.first.get(name)))
        child._label = (self, label, siblings.count)
        child._above = (weakref.ref(self), *self._above)[:_WAVE_DEPTH_MAX]
        child._batch = (siblings, siblings.varying)
        child.origin = self.origin
        child.is_timed = self.is_timed
        child._family = self._family
        child.was_queued = self.was_queued
        self._family[0] += 1
        if self._wave is None or not self._wave.live:
            self._wave = _Wave(object() if self._wave is None else self._wave.starter)
        child._waves = (*self._waves, self._wave)[:_WAVE_DEPTH_MAX]
        for wave in child._waves:
            wave.live += 1
        return child

    def ancestors(self) -> list[Lineage]:
        """Returns the nearest branches from which this one descends."""
        return [ancestor for reference in self._above if (ancestor := reference()) is not None]

    def is_in_other_wave(self, other: Lineage) -> bool:
        """Returns whether one of the branches was started only after the other had ended, so that their order is fixed."""
        pairs = zip(self._waves, other._waves, strict=False)
        return any(own is not theirs and own.starter is theirs.starter for own, theirs in pairs)

    @property
    def is_starting(self) -> bool:
        return self._batch is not None

    def start(self, coroutine: Any, digests: Digests) -> None:
        """Sets `origin`, so that it does not matter in which order siblings start. That order may come from a set."""
        assert self._batch is not None
        (siblings, varying), self._batch = self._batch, None
        if siblings.varying is varying:
            siblings.first = None
        arguments = _arguments(coroutine) if varying else {}
        found = [digests.digest(arguments[name]) for name in sorted(varying) if name in arguments]
        if found:
            self.is_timed |= all(digest in ("", ANY) for digest in found)
            self.origin = short_digest("".join([self.origin, *found]).encode())

    def wake(self, *, follows_outcome: bool) -> None:
        self.is_timed = self._family[0] > 1 and (self.is_timed or not follows_outcome)

    def end(self) -> None:
        self._family[0] -= 1
        for wave in self._waves:
            wave.live -= 1

    @property
    def path(self) -> str:
        """The stored name of the branch. It is empty for a root branch.

        The name is derived from the branch's parents, its function name and its string and integer arguments.
        """
        unnamed = []
        at = self
        while at._label is not None:
            unnamed.append((at, at._label))
            at = at._label[0]
        for lineage, (parent, label, count) in reversed(unnamed):
            text = f"{parent._path}/{label}".encode(errors="replace")
            lineage._path = f"{blake2b(text, digest_size=4).hexdigest()}.{count}"
            lineage._label = None
        return self._path


def _arguments(coroutine: Any) -> dict[str, Any]:
    return inspect.getcoroutinelocals(coroutine) if type(coroutine) is types.CoroutineType else {}


def _is_same(one: Any, other: Any) -> bool:
    return one is other or (type(one) is type(other) and type(one) in (str, int, float, bytes) and one == other)


def _describe(coroutine: Any) -> str:
    """Returns a label for a coroutine that has not started yet, made of its name and its simple arguments.

    `asyncio.as_completed` starts coroutines in arbitrary order, so arguments identify them more reliably than start order does.
    """
    if type(coroutine) is not types.CoroutineType or coroutine.cr_frame is None:
        return ""
    values: list[Any] = []
    for value in _arguments(coroutine).values():
        if type(value) is dict:
            values += [one for one, _ in zip(value.values(), range(_LABEL_VALUES_MAX), strict=False)]
        elif type(value) is tuple:
            values += value[:_LABEL_VALUES_MAX]
        elif dataclasses.is_dataclass(type(value)) or hasattr(type(value), "model_fields"):
            values += list(getattr(value, "__dict__", {}).values())[:_LABEL_VALUES_MAX]
        else:
            values.append(value)
    simple = [one[:200] if type(one) is str else one for one in values if type(one) is str or _is_small_integer(one)]
    return f"{coroutine.__qualname__}{simple}"


def _is_small_integer(value: Any) -> bool:
    return type(value) is int and value.bit_length() <= 128
