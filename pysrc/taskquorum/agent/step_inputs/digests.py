"""Computes a short digest of each value that a step can see: its arguments, what its function has captured, and `self`.

The digests are stored beside the fingerprint, in the note `inputs`. They choose among records whose fingerprints are equal, name
the value that differs, and show whether a step has changed one of its inputs. They cover more than the fingerprint does.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import types
from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.agent.step_inputs.fingerprint import new_hash
from taskquorum.agent.step_inputs.growing_lists import ITEMS_MIN, GrowingList, GrowingLists, NotIncrementalError
from taskquorum.agent.step_inputs.ownership import reachable
from taskquorum.agent.step_inputs.prefix_hash import PrefixHash
from taskquorum.agent.step_inputs.value_walk import ATOMS, CALLABLES, Walk, captured, may_capture

ANY: Final = "*"
"""Stands for a value that is not compared, because a step has changed it or because it is too large."""
BRANCH: Final = "@"
"""The name of the digest of the arguments that tell a coroutine apart from its siblings."""
REST: Final = "+"
"""The name of the common digest of the inputs that do not fit into the note one by one."""
INPUTS_MAX: Final = 12
NAME_BYTES_MAX: Final = 24
FIRST_BYTES, BYTES_PER_STEP = 48 << 20, 256 << 10
"""The allowance for digesting in one run of a function, and its growth with each step. Values beyond it are not compared."""

_SMALL_BYTES: Final = 64 << 10
_HOLDERS_MAX: Final = 1_000
_COMPARED_ITEM_BYTES: Final = 64
"""Checking that one item of a growing list is unchanged counts as the same work as encoding this many bytes."""


Traits = dict[str, str]
"""Further facts about a call's inputs. They can cause a warning, but never decide which record the call gets.

`function`, `order` and `defaults` are digests of the function's name, the order of sets and dictionaries, and the default values
of unset fields. `partial` names an input that is not compared completely.
"""


class Value(NamedTuple):
    """One input of a step. `cell` is the closure variable that holds it, if there is one."""

    name: str
    value: Any
    digest: str
    cell: types.CellType | None


def short_digest(text: bytes) -> str:
    return sha256(text).hexdigest()[:8]


class Digests:
    """Digests the inputs of the steps of one run of a task function."""

    def __init__(self, function: Callable[..., Any] | None) -> None:
        self.changed: dict[int, tuple[Any, str]] = {}
        """The objects and closure cells that a step has changed, by id. The text names the step if a replay has skipped it."""
        self._function = function
        self.knows_task_function = function is not None
        """False if a test calls the function itself. Any value may then outlive the attempt."""
        self._allowance = FIRST_BYTES
        self._costs: dict[int, int] = {}
        """The cost of each large value that has been digested, by id."""
        self._own_modules: set[str] = set()
        self._hashes = PrefixHash(sha256)
        self.fingerprints = PrefixHash(new_hash)
        self.shapes = PrefixHash(new_hash)
        self.lists = GrowingLists()

    def release(self) -> None:
        for part in (self.changed, self._hashes, self.fingerprints, self.shapes, self.lists):
            part.clear()

    @functools.cached_property
    def _shared(self) -> dict[int, tuple[Any, str]]:
        """The variables that exist outside the task function. They outlive the attempt, so only their names count."""
        found: list[tuple[str, Any, types.CellType | None]] = []
        left: list[Any] = [self._function]
        seen = set()
        modules = {}
        while left:
            if (holder := left.pop()) is None or id(holder) in seen:
                continue
            seen.add(id(holder))
            found += (held := list(captured(holder)))
            left += (one for _, one, _ in held if type(one) in CALLABLES)
            left += (getattr(holder, name, None) for name in ("__wrapped__", "untyped_function", "func"))
            variables = getattr(holder, "__globals__", {})
            if not variables.get("__name__", "").startswith("taskquorum."):
                modules[id(variables)] = variables
                self._own_modules.add(variables.get("__name__", ""))
            if len(seen) > _HOLDERS_MAX:
                break
        found += ((name, one, None) for variables in modules.values() for name, one in list(variables.items()))
        cells = {id(cell): (cell, name) for name, _, cell in found if cell is not None}
        return cells | {id(one): (one, name) for name, one, _ in reversed(found) if type(one) not in ATOMS}

    def find_outliving(self) -> dict[int, Any]:
        """Returns, by id, the objects that the variables outside the task function lead to, such as a global object's cache."""
        variables = [one for one, _ in self._shared.values()]
        return reachable(variables, {name.partition(".")[0] for name in self._own_modules})

    def shared_name(self, value: Any) -> str | None:
        return self._shared[id(value)][1] if id(value) in self._shared else None

    def shared_values(self, name: str) -> list[Any]:
        return [one for one, own in self._shared.values() if own == name and type(one) is not types.CellType]

    def digest(self, value: Any) -> str:
        """Returns the digest of a value, `ANY` if it is not compared, or an empty string if it has no data. Never raises."""
        self._allowance += _SMALL_BYTES
        return self._within_allowance(value, None)[0].partition("~")[0]

    def with_state(self, value: Any, cell: types.CellType | None = None) -> str:
        """Returns a digest that shows whether a value has changed within this run. Never raises."""
        return self._read(value, cell, Walk(self.shared_name, self._own_modules, FIRST_BYTES))

    def _within_allowance(self, value: Any, cell: types.CellType | None) -> tuple[str, Walk]:
        walk = Walk(self.shared_name, self._own_modules, max(self._allowance, _SMALL_BYTES))
        if type(value) in ATOMS:
            return self._read(value, cell, walk), walk
        if self._allowance < self._costs.get(id(value), -FIRST_BYTES):
            return ANY, walk
        digest = self._read(value, cell, walk)
        self._allowance -= walk.cost
        if walk.cost > BYTES_PER_STEP:
            self._costs[id(value)] = walk.cost
        return digest, walk

    def _read(self, value: Any, cell: types.CellType | None, walk: Walk) -> str:
        """Returns the digest of a value's data, followed by digests of its state and of its clients' state, each after a `~`."""
        if id(value) in self.changed or id(cell) in self.changed:
            return ANY
        if cell is not None and id(cell) in self._shared:
            return ""
        if (name := _name_in_own_module(value)) is not None:
            return short_digest(name.encode())
        is_long_list = type(value) is list and len(value) >= ITEMS_MIN and id(value) not in self._shared
        if is_long_list and (digest := self.lists.digest(value, functools.partial(self._of_growing_list, walk))):
            return digest
        try:
            text = walk.text(value)
            states = [b"".join(walk.state), b"".join(walk.client_state)]
        except Exception:  # noqa: BLE001 — the value is too large or too deep, or a method of a foreign object has raised.
            return ANY
        digest = self._hashes.hexdigest(text)[:8] if text else ""
        if not any(states):
            return digest
        return "~".join([digest, *(short_digest(state) if state else "" for state in states)]).rstrip("~")

    def _of_growing_list(self, walk: Walk, known: GrowingList, items: list[Any]) -> str:
        # Use a separate `Walk`, so that the caller can still use `walk` if this one raises an error.
        own = Walk(self.shared_name, self._own_modules, FIRST_BYTES)
        try:
            digest = known.digest = _of_new_items(own, known, items)
        finally:
            walk.cost += own.cost
        walk.defaults |= own.defaults
        return digest

    def of(self, function: Any, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> tuple[list[Value], list[Any], Traits]:
        """Returns the inputs of a step that have a digest, the objects that no digest covers, and the call's traits."""
        self._allowance += BYTES_PER_STEP
        self.lists.forget_last()
        found: list[tuple[str, Any, types.CellType | None]] = [(str(at + 1), one, None) for at, one in enumerate(arguments)]
        if keywords:
            found += [(name, one, None) for name, one in keywords.items()]
        if may_capture(function) and (held := list(captured(function))) and id(function) not in self._shared:
            found += held
        defaults: set[str]
        values = []
        opaque = [getattr(function, "__code__", None)]
        defaults = set()
        traits = {}
        for name, one, cell in found:
            if cell is None and ((type(one) is str and one.isascii()) or (type(one) is int and one.bit_length() < 63)):
                values.append(Value(name, one, self._hashes.hexdigest(orjson.dumps(one))[:8], None))
                continue
            digest, walk = self._within_allowance(one, cell)
            values += [Value(name, one, digest, cell)] if digest else []
            opaque += [*walk.opaque, one] if digest in ("", ANY) and type(one) not in ATOMS else walk.opaque
            defaults |= walk.defaults
            if digest == ANY or any(map(_may_hold_data, walk.opaque)):
                traits["partial"] = name[:NAME_BYTES_MAX]
            if type(one) in (set, frozenset, dict) and 1 < len(one) <= walk.cost:
                traits["order"] = _mark([traits.get("order"), *(key for key in list(one)[:100] if type(key) in ATOMS)])
        # Unlike bytecode and line numbers, the names and strings in a function survive upgrades and edits around it.
        passed = [one for one in opaque[1:] if type(one) is types.CodeType] if len(opaque) > 1 else ()
        traits["function"] = _function_mark(str(getattr(function, "__name__", "")), *passed)
        if 0 < len(defaults) <= 2 * INPUTS_MAX:
            traits["defaults"] = " ".join(sorted(map(_mark, defaults)))
        return values, opaque, traits

    def again(self, values: Iterable[Value]) -> list[Value]:
        """Digests the values that can have changed a second time."""
        fresh = []
        for name, value, digest, cell in values:
            now = value
            if cell is not None:
                with contextlib.suppress(ValueError):
                    now = cell.cell_contents
            is_fixed = digest == ANY or (now is value and type(value) in ATOMS)
            if is_fixed or (not self.changed and self.lists.has_digest(now, digest)):
                fresh.append(Value(name, now, digest, cell))
            else:  # A replay does not take this second digest, so it must not use up the allowance.
                fresh.append(Value(name, now, self.with_state(now, cell), cell))
        return fresh

    def mark(self, value: Value, lost_by: str = "") -> None:
        """Leaves a value out of later comparisons. A number or a string is identified by the variable that holds it."""
        held = value.cell if type(value.value) in ATOMS else value.value
        if held is not None:
            self.changed.setdefault(id(held), (held, lost_by))

    def lost_by(self, value: Value) -> str:
        return (self.changed.get(id(value.value)) or self.changed.get(id(value.cell)) or (None, ""))[1]


def _of_new_items(walk: Walk, known: GrowingList, items: list[Any]) -> str:
    """Returns the digest of the whole list, but encodes only the items that were added since the previous call."""
    walk.cost += _COMPARED_ITEM_BYTES * len(items)
    if known.is_json:
        whole = known.hash(sha256, "json")
        try:
            if added := items[whole.count :]:
                whole.add(len(added), walk.json_of_items(added))
            return str(whole.finish().hexdigest()[:8])
        except TypeError:
            known.is_json = False
    parts = known.hash(sha256, "parts", extra=set)
    if added := items[parts.count :]:
        text = b",".join([walk.text(item) for item in added])
        if walk.opaque or walk.state or walk.client_state:
            raise NotIncrementalError
        parts.add(len(added), text)
        parts.extra |= walk.defaults
    walk.defaults |= parts.extra
    return short_digest(parts.finish().digest())


@functools.lru_cache(maxsize=1_024)
def _function_mark(name: str, *passed: types.CodeType) -> str:
    words = {word for one in passed for word in (*one.co_names, *one.co_consts) if type(word) is str}
    return _mark(" ".join([name, *sorted(words)]))


def _mark(value: object) -> str:
    return short_digest(ascii(value).encode())[:4]


def _may_hold_data(part: Any) -> bool:
    is_code = isinstance(part, types.CodeType | types.ModuleType | types.MethodDescriptorType | str | type)
    return not is_code and not type(part).__module__.startswith(("asyncio", "threading", "_thread", "logging"))


def _name_in_own_module(value: Any) -> str | None:
    """Returns the name of an object such as a service, if it is a global variable of the module that defines its class."""
    module = None if type(value).__module__ == "builtins" else sys.modules.get(type(value).__module__)
    return None if module is None else next((name for name, one in list(vars(module).items()) if one is value), None)


def without_clients(digest: str) -> str:
    """Returns a digest from `Digests.with_state` without the part that covers the state of clients."""
    return "~".join(digest.split("~")[:2]).rstrip("~")


def as_note(values: Iterable[Value]) -> dict[str, str]:
    """Returns the digests by name, within the size that a note may have."""
    note: dict[str, str] = {}
    rest = []
    for name, _, whole, _ in values:
        if not (digest := whole.partition("~")[0]) and whole:
            continue
        if len(note) < INPUTS_MAX and name.isprintable() and len(name.encode()) <= NAME_BYTES_MAX:
            note[name] = digest
        else:
            rest.append(digest)
    if rest:
        note[REST] = ANY if ANY in rest else short_digest("".join(rest).encode())
    return note


def differing(inputs: Mapping[str, str], notes: Mapping[str, Any]) -> list[str]:
    """Returns the names of a call's inputs that differ from those of a record. A record without the note has no differences."""
    recorded = notes.get("inputs") or {}
    changed = () if "input_patch" in notes else notes.get("changed", ())
    pairs = ((name, digest, recorded.get(name, ANY)) for name, digest in inputs.items() if name not in changed)
    return [name for name, digest, before in pairs if digest != before and ANY not in (digest, before)]


def shown(names: list[str], function: Any) -> str:
    """Describes inputs for a message, as in "argument 2 ('url') and 'messages'"."""
    parameters: list[str] = []
    with contextlib.suppress(TypeError, ValueError):
        positional = inspect.signature(function).parameters.values()
        parameters = [one.name for one in positional if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]

    def one(name: str) -> str:
        if name.isdecimal():
            return f"argument {name}" + (f" ({parameters[int(name) - 1]!r})" if 0 < int(name) <= len(parameters) else "")
        phrases = {BRANCH: "an argument of its coroutine", REST: "one of its inputs", "self": "the object whose method it calls"}
        return phrases.get(name, repr(name))

    return " and ".join(map(one, names[:3]))
