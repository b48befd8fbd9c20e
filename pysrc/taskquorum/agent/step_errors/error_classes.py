"""Finds the class of a recorded exception among the classes that exist in this process. Nothing is ever imported."""

from __future__ import annotations

import contextlib
import gc
import inspect
import sys
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from types import FrameType
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

NAMESAKES_MAX: Final = 256
"""Maximum number of base classes for a substitute exception class, when many classes have the recorded name.

The newest classes are used.
"""

_stand_ins: WeakKeyDictionary[type, list[str]] = WeakKeyDictionary()
"""Maps each substitute exception class to the names of the recorded class and its bases."""
_prepared_clients: WeakSet[type] = WeakSet()


def name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def lineage(kind: type) -> list[str]:
    """Returns the names of an exception class and of its bases, nearest first.

    A class that cannot be looked up by its name also gets a digest, which distinguishes classes created by the same factory.
    """
    if kind in _stand_ins:
        return _stand_ins[kind]
    bases = [base for base in kind.__mro__ if issubclass(base, BaseException) and base is not BaseException]
    return [name_of(base) if _in_module(name_of(base)) is base else f"{name_of(base)} {_digest(base)}" for base in bases]


def exception_class(names: Sequence[str]) -> type[Exception] | None:
    """Returns the exception class for the recorded names of a class and its bases, or None if none of them exists.

    If the class is missing or ambiguous, returns a substitute class that the same `except` clauses catch, as far as possible.
    """
    own = live_classes(names[0], Exception)
    if len(own) == 1 and " " not in names[0]:
        return own[0]
    # Look up the base classes too. A class that was defined inside a function may be left over from an earlier attempt, and would
    # then not derive from the bases that this attempt has defined.
    bases = list(own)
    for name in names[1:]:
        bases += [kind for kind in live_classes(name, Exception) if not any(issubclass(base, kind) for base in bases)]
    if len(bases) == len(own) == 1:
        return own[0]
    return stand_in(bases, names) if bases else None


def stand_in(bases: Sequence[type], names: Sequence[str], members: dict[str, Any] | None = None) -> type[Exception]:
    """Returns a subclass of the bases with the name of the recorded class, or the first base if they cannot be subclassed."""
    module, _, qualified = names[0].partition(" ")[0].partition(":")
    namespace = {"__module__": module, "__qualname__": qualified, **(members or {})}
    for chosen in (bases, bases[:1]):
        with contextlib.suppress(Exception):  # The bases may be final or have incompatible layouts.
            kind = type(qualified.rpartition(".")[2], tuple(chosen), namespace)
            _stand_ins[kind] = list(names)
            return kind
    return bases[0]


def live_classes(recorded: str, root: type) -> list[type]:
    """Returns the subclasses of `root` that the recorded name may refer to.

    There can be several. A class defined inside a function is created again by every call, and botocore creates its classes once
    per session.
    """
    name, _, digest = recorded.partition(" ")
    named = _in_module(name)
    if named is not None and issubclass(named, root) and digest in ("", _digest(named)):
        return [named]
    if name.startswith("botocore.errorfactory:"):
        _prepare_botocore_clients()
    found = [kind for kind in _subclasses(root) if name_of(kind) == name and kind not in _stand_ins]
    found = [kind for kind in found if _digest(kind) == digest] or found
    return found if len(found) < 2 else _on_call_stack(found) or found[-NAMESAKES_MAX:]


def _in_module(name: str) -> type | None:
    module, _, qualified = name.partition(":")
    # In an isolated child process, the main module is called `__mp_main__`.
    found: Any = sys.modules.get("__main__" if module == "__mp_main__" else module)
    for part in qualified.split("."):
        found = inspect.getattr_static(found, part, None)  # Avoid the module's own `__getattr__`, which could trigger an import.
    return found if issubclass(type(found), type) else None


def _digest(kind: type) -> str:
    constants = [(name, value) for name, value in vars(kind).items() if type(value) in (str, int) and name[:1] != "_"]
    return blake2b(ascii([kind.__name__, [*map(name_of, kind.__bases__)], constants]).encode(), digest_size=4).hexdigest()


def _subclasses(root: type) -> Iterator[type]:
    """Yields all classes that derive from `root`. Classes with the same base are yielded in the order of their creation."""
    pending = [root]
    seen = {id(root)}
    for base in pending:
        for kind in _direct_subclasses(base):
            if id(kind) not in seen:
                seen.add(id(kind))
                pending.append(kind)
                yield kind


def _direct_subclasses(base: type) -> list[type]:
    return type.__subclasses__(base)


def _on_call_stack(candidates: Sequence[type]) -> list[type]:
    """Returns the candidate classes that a calling function holds in a local variable, as its `except` clause may use them."""
    held: set[int] = set()
    frame: FrameType | None = inspect.currentframe()
    while frame is not None:
        if frame.f_code.co_flags & inspect.CO_OPTIMIZED and frame.f_globals.get("__package__") != __package__:
            held.update(map(id, frame.f_locals.values()))
        frame = frame.f_back
    return [kind for kind in candidates if id(kind) in held]


def _prepare_botocore_clients() -> None:
    """Makes the existing botocore clients create their exception classes.

    A client does that on the first use of `client.exceptions`. In a replay, that use is the `except` clause, which is evaluated
    only after the exception has been raised.
    """
    base = _in_module("botocore.client:BaseClient")
    kinds = [] if base is None else [kind for kind in _direct_subclasses(base) if kind not in _prepared_clients]
    for client in gc.get_referrers(*kinds) if kinds else ():
        if type(client) in kinds:
            with contextlib.suppress(Exception):
                _ = client.exceptions
    _prepared_clients.update(kinds)
