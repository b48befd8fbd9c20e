"""Describes the changes to a Python object as JSON, and applies them to the equal object of a later run.

A patch has one edit for each changed object: `[object, deleted keys, [[key, new part, mark of the old part], ...]]`. An object
that existed before is written as its path from the root, so it keeps its identity. A new one is written with its class and parts.
"""

from __future__ import annotations

import asyncio
import enum
import operator
import threading
import types
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import compress, count, islice
from typing import Any, Final, NamedTuple, cast

from taskquorum.agent.step_errors.error_classes import live_classes, name_of
from taskquorum.agent.step_inputs.digests import Digests, short_digest, without_clients
from taskquorum.agent.step_inputs.object_parts import (
    CONTAINERS,
    SCALARS,
    SEQUENCES,
    cells_of,
    delete_part,
    is_data,
    is_plain,
    is_scalar,
    parts_of,
    set_part,
)
from taskquorum.agent.step_inputs.value_walk import ATOMS
from taskquorum.common.secret_values import (
    has_url_password,
    is_secret_input,
    is_secret_name,
    is_url,
    without_credentials,
    without_url_passwords,
)

OBJECTS_MAX: Final = 20_000
"""A snapshot covers this many objects, those nearest to the root first."""

_URL: Final = "pydantic_core._pydantic_core:Url"
_MISSING: Final = object()
_LOADERS: Final = {kind.__name__: load for kind, (_, load) in SCALARS.items()}


class PatchError(Exception):
    """A change cannot be stored or applied. The message gives the reason."""


class _Seen(NamedTuple):
    value: Any
    path: tuple[Any, ...]
    content: dict[Any, Any] | list[Any] | str | None
    """The parts of the object, or its digest if it cannot be taken apart, or None if it is not compared."""


class Snapshot:
    """Shallow copies of all objects that a value consists of.

    Global objects inside it are left out, because they outlive the task. With `only_data`, so are the objects that may be
    clients. Beyond `objects_max` objects, only those within `full_depth` levels below the root are still copied.
    """

    def __init__(
        self,
        root: Any,
        digests: Digests,
        *,
        only_data: bool = False,
        objects_max: int = OBJECTS_MAX,
        full_depth: int = 0,
        earlier: Iterable[tuple[Any, Any]] = (),
    ) -> None:
        """`earlier` has objects with copies of their parts, which the snapshot takes instead of their current parts."""
        copies = {id(value): copy for value, copy in earlier}
        self.root = root
        self._digests = digests
        self._only_data = only_data
        self.edited: dict[tuple[Any, ...], Any] = {}
        """The objects that the last patch changes, by their paths."""
        self.has_changed_client = False
        self.omitted: list[Any] = []
        """The names of the changed secrets that the last patch has left out."""
        self._omits_secrets = False
        self._seen: dict[int, _Seen] = {}
        self._new: dict[int, int] = {}
        left: deque[tuple[Any, tuple[Any, ...]]] = deque([(root, ())])
        while left and len(self._seen) < OBJECTS_MAX:
            value, path = left.popleft()
            if id(value) in self._seen:
                continue
            content = None if path and digests.shared_name(value) else copies.get(id(value), self._content(value))
            self._seen[id(value)] = _Seen(value, path, content)
            room = OBJECTS_MAX if len(path) < full_depth else objects_max - len(self._seen) - len(left)
            if room > 0 and isinstance(content, dict | list):
                left += islice(_inner_objects(content, path), room)

    def __len__(self) -> int:
        return len(self._seen)

    def _content(self, value: Any) -> dict[Any, Any] | list[Any] | str | None:
        kind: Any = type(value)
        if kind is list or kind is dict:
            return cast("dict[Any, Any] | list[Any]", value.copy())
        if self._only_data and not is_data(kind):
            return None
        if (parts := parts_of(value)) is None:
            return str(value.is_set()) if type(value) in (asyncio.Event, threading.Event) else self._digests.with_state(value)
        if type(value) is types.FunctionType:
            return {name: part for name, part in parts.items() if not self._digests.shared_name(cells_of(value)[name])}
        return parts

    def patch(self, *, omits_secrets: bool = False) -> list[Any]:
        """Returns the changes since the snapshot was taken, with or without those to secrets. Raises PatchError."""
        self._omits_secrets = omits_secrets
        self.omitted = []
        self.edited = {}
        edits = []
        for value, path, copied in self._seen.values():
            old = copied
            if old is None or is_identical(old, new := self._content(value)):
                continue
            if isinstance(old, list) and isinstance(new, list):
                old, new = dict(enumerate(old)), dict(enumerate(new))
            secret_names = list(filter(is_secret_name, path)) if self._omits_secrets else []
            if secret_names:
                self.omitted += secret_names[:1] if _has_changed(old, new) else []
            elif isinstance(old, dict) and isinstance(new, dict):
                edits += self._edit(value, old, new)
            elif old != new and without_clients(str(old)) == without_clients(str(new)):
                self.has_changed_client = True
            elif old != new:
                raise PatchError(f"its {type(value).__name__} cannot be stored")
        return edits

    def _edit(self, value: Any, old: dict[Any, Any], new: dict[Any, Any]) -> list[Any]:
        if isinstance(value, (*SEQUENCES, dict)):
            old, new = _without_common_start(old, new)
        if secrets := self._secret_keys(value, new):
            self.omitted += [name for key, name in secrets.items() if not _is_same(old.get(key, _MISSING), new[key])]
            old = {key: part for key, part in old.items() if key not in secrets}
            new = {key: part for key, part in new.items() if key not in secrets}
        kept = [key for key in old if key in new]
        is_reordered = isinstance(value, dict) and kept != list(new)[: len(kept)]
        deleted = [self._dump(key) for key in reversed(old) if is_reordered or key not in new]
        assigned = [
            [self._dump(key), self._dump(part), self._old_mark(old.get(key, _MISSING))]
            for key, part in new.items()
            if is_reordered or not _is_same(old.get(key, _MISSING), part)
        ]
        if not deleted and not assigned:
            return []
        self.edited[self._seen[id(value)].path] = value
        return [[self._dump(value), deleted, assigned]]

    def _old_mark(self, part: Any) -> str | None:
        """Returns None for a URL with a password. A replay cannot check it, because an earlier patch may have left it out."""
        return None if self._omits_secrets and has_url_password(_text_of(part)) else _mark(part)

    def _secret_keys(self, value: Any, parts: dict[Any, Any]) -> dict[Any, Any]:
        """Returns the keys of the parts that must not be stored, each with its name."""
        if not self._omits_secrets:
            return {}
        names: dict[Any, Any] = {key: key for key in parts}
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            names = dict(enumerate(value._fields))
        elif isinstance(value, tuple) and len(value) == 2:  # A name and a value, as in a list of HTTP headers.
            names = {1: value[0]}
        secrets = {key: name for key, name in names.items() if is_secret_input(name, parts[key])}
        is_sequence = isinstance(value, list | deque)  # `_dump` writes None there, so that the other items keep their places.
        for key, part in () if is_sequence else parts.items():
            name = names.get(key, key)
            if _is_secret_url(key) or _is_secret_url(part) or _is_login(name, part):
                secrets[key] = without_credentials(str(name))
        return secrets

    def _storable_parts(self, value: Any) -> dict[Any, Any]:
        """Returns the parts of a new value. A secret is left out of a dictionary, and is None in any other object."""
        if self._omits_secrets and _is_header_entry(value) and is_secret_name(value[1]):
            raise PatchError("its headers hold a secret")  # They would be unusable without the entry's value.
        parts = parts_of(value) or {}
        for key, name in self._secret_keys(value, parts).items():
            self.omitted.append(name)
            if isinstance(value, dict | set):
                del parts[key]
            else:
                parts[key] = None
        return parts

    def _dump(self, value: Any) -> Any:
        kind: Any = type(value)
        if self._omits_secrets and _is_secret_url(value):
            self.omitted.append(without_credentials(str(value)))
            return None
        if self._omits_secrets and has_url_password(text := _text_of(value)):
            self.omitted.append("a password in a URL")
            masked = without_url_passwords(text)
            value = masked.encode("latin-1") if kind is bytes else masked
        if value is None or kind in (str, bool) or (kind is int and abs(value) < 1 << 53):
            return value
        if kind in SCALARS:
            return [kind.__name__, SCALARS[kind][0](value)]
        if isinstance(value, enum.Enum):
            return ["enum", name_of(kind), self._dump(value.value)]
        if kind in (tuple, frozenset) or (isinstance(value, tuple) and hasattr(kind, "_make")):
            items = value if kind is frozenset else self._storable_parts(value).values()
            return ["frozen", name_of(kind), *map(self._dump, items)]
        if id(value) in self._seen:
            return ["at", *map(self._dump, self._seen[id(value)].path)]
        if (name := self._digests.shared_name(value)) and len(self._digests.shared_values(name)) == 1:
            return ["global", name]
        if name_of(kind) == _URL:
            return ["url", str(value)]
        if id(value) in self._new:
            return ["again", self._new[id(value)]]
        if not is_plain(kind) or (self._only_data and not is_data(kind)) or (kind is deque and value.maxlen is not None):
            raise PatchError(f"the new {kind.__name__} cannot be stored")
        self._new[id(value)] = len(self._new)
        return ["new", name_of(kind), *(self._dump(one) for pair in self._storable_parts(value).items() for one in pair)]


def _text_of(value: Any) -> str:
    """Returns the text of a value that can hold a URL, and an empty string for any other value."""
    if type(value) is bytes:
        return value.decode("latin-1")
    return str(value) if type(value) is str or name_of(type(value)) == _URL else ""


def _is_secret_url(value: Any) -> bool:
    """Returns whether the whole value is a URL with a password. In a longer text, such a password is only masked."""
    text = _text_of(value)
    return has_url_password(text) and is_url(text)


def _is_login(name: Any, part: Any) -> bool:
    """Returns whether the part is the piece of a parsed URL that holds its password, as in httpx and urllib."""
    if type(name) is not str or type(part) is not str:
        return False
    if name == "userinfo":
        return has_url_password(f"://{part}@")
    return name.lstrip("_") == "netloc" and has_url_password(f"://{part}")


def _is_header_entry(value: Any) -> bool:
    """Returns whether the value is a name, that name in lower case and a value, which is how httpx keeps a header."""
    is_triple = type(value) is tuple and len(value) == 3 and all(type(part) is bytes for part in value)
    return is_triple and value[0].lower() == value[1]


def apply(root: Any, patch: list[Any], digests: Digests, *, checks: bool, omits_secrets: bool = False) -> None:
    """Makes the changes in place. With `checks`, it changes nothing unless each part has its old or its new value.

    With `omits_secrets`, a part under a secret's name is not checked, because an earlier patch may have left it out.
    """
    loader = _Loader(root, digests)
    edits = [
        (
            loader.load(at),
            [*map(loader.load, deleted)],
            [(loader.load(key), loader.load(part), old) for key, part, old in assigned],
        )
        for at, deleted, assigned in patch
    ]
    for value, _, assigned in edits if checks else ():
        marked = [(key, part, old) for key, part, old in assigned if old is not None]
        checked = [(key, part, old) for key, part, old in marked if not (omits_secrets and is_secret_name(key))]
        if any(_mark(loader.parts(value).get(key, _MISSING)) not in (old, _mark(part)) for key, part, old in checked):
            raise PatchError("its value before the step is different now")
    for value, deleted, assigned in edits:
        for key in deleted:
            delete_part(value, key)
        for key, part, _ in assigned:
            set_part(value, key, part)


class _Loader:
    """Builds the values of one patch. It imports nothing."""

    def __init__(self, root: Any, digests: Digests) -> None:
        self._root = root
        self._digests = digests
        self._new: list[Any] = []
        self._parts: dict[int, dict[Any, Any]] = {}
        self._classes: dict[str, Any] = {}

    def parts(self, value: Any) -> dict[Any, Any]:
        if id(value) not in self._parts:
            self._parts[id(value)] = parts_of(value) or {}
        return self._parts[id(value)]

    def load(self, stored: Any) -> Any:
        match stored:
            case ["at", *path]:
                value = self._root
                for key in path:
                    value = self.parts(value)[self.load(key)]
                return value
            case ["global", name]:
                return self._digests.shared_values(name)[0]
            case ["url", text]:
                return self._class(_URL, object)(text)
            case ["again", number]:
                return self._new[number]
            case ["enum", name, value]:
                return self._class(name, enum.Enum)(self.load(value))
            case ["frozen", name, *items]:
                values = [*map(self.load, items)]
                return frozenset(values) if name == name_of(frozenset) else tuple.__new__(self._class(name, tuple), values)
            case ["new", name, *pairs]:
                if not is_plain(kind := self._class(name, object)):
                    raise PatchError(f"a {kind.__name__} cannot be built")
                self._new.append(value := kind() if kind in CONTAINERS else object.__new__(kind))
                for key, part in zip(pairs[::2], pairs[1::2], strict=True):
                    set_part(value, self.load(key), self.load(part))
                return value
            case [name, value]:
                return _LOADERS[name](value)
        return stored

    def _class(self, name: str, base: type) -> Any:
        if name not in self._classes:
            if not (found := live_classes(name, base)):
                raise PatchError(f"the class {name} has not been imported")
            self._classes[name] = found[-1]
        return self._classes[name]


def _without_common_start(old: dict[Any, Any], new: dict[Any, Any]) -> tuple[dict[Any, Any], dict[Any, Any]]:
    """Skips the first items that two states of a container share, so that adding to a large one stays cheap."""
    has_other_key = map(operator.ne, old, new, strict=False)
    has_other_part = map(operator.is_not, old.values(), new.values(), strict=False)
    differences = compress(count(), map(operator.or_, has_other_key, has_other_part, strict=False))
    start = next(differences, min(len(old), len(new)))
    return dict(islice(old.items(), start, None)), dict(islice(new.items(), start, None))


def _inner_objects(content: dict[Any, Any] | list[Any], path: tuple[Any, ...]) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    """Yields the parts that can change by themselves, each with its path."""
    if not ATOMS.issuperset(map(type, content.values() if isinstance(content, dict) else content)):
        parts = content.items() if isinstance(content, dict) else enumerate(content)
        yield from ((part, (*path, key)) for key, part in parts if not is_scalar(part))


def is_identical(old: Any, new: Any) -> bool:
    """Returns whether two copies of a container hold the very same objects in the same order."""
    if isinstance(old, str) or len(old) != len(new) or not all(map(operator.is_, old, new, strict=True)):
        return False
    return isinstance(old, list) or all(map(operator.is_, old.values(), new.values(), strict=True))


def _has_changed(old: Any, new: Any) -> bool:
    if isinstance(old, dict) and isinstance(new, dict):
        return old.keys() != new.keys() or not all(_is_same(part, new[key]) for key, part in old.items())
    return bool(old != new)


def _is_same(old: Any, new: Any) -> bool:
    return old is new or (type(old) is type(new) and type(old) in (str, int) and old == new)


def _mark(part: Any) -> str:
    return short_digest(ascii(part).encode())[:4] if type(part) in (str, int, bool) else ""
