"""Finds the context variables and module variables that a function of the user's program can reach by name."""

from __future__ import annotations

import functools
import inspect
import sys
import sysconfig
import types
import weakref
from collections import deque
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from taskquorum.agent.for_adapters import CONTAINERS, is_scalar, parts_of, short_digest

FUNCTIONS_MAX: Final = 200
"""Maximum number of functions whose variables are inspected. The search starts at the given function, and continues with the
functions that it refers to, nearest first.
"""
PARTS_MAX: Final = 2_000
"""Maximum number of nested values that are digested for one variable. For a larger variable, only its length is compared."""

_LIBRARIES: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))
_WRAPPED: Final = ("__wrapped__", "untyped_function", "func", "__func__")


class Variables(NamedTuple):
    """The variables that a function can reach. `in_modules` maps each qualified name to the variable's namespace and name."""

    in_context: list[ContextVar[Any]]
    in_modules: dict[str, tuple[Mapping[str, Any], str]]


_found: Final[weakref.WeakKeyDictionary[types.FunctionType, Variables]] = weakref.WeakKeyDictionary()


def variables_of(*callables: Any) -> Variables:
    """Returns the context and module variables that these functions refer to, directly or through other user functions."""
    merged = Variables([], {})
    for function in (one for given in callables for one in _unwrapped(given)):
        if function not in _found:
            _found[function] = _search(function)
        merged.in_context.extend(one for one in _found[function].in_context if one not in merged.in_context)
        merged.in_modules.update(_found[function].in_modules)
    return merged


def marks_of(value: Any) -> dict[str, str]:
    """Returns a short digest of each nested value, keyed by a digest of its path. Skips the attributes of library objects."""
    marks: dict[str, str] = {}
    left: deque[tuple[str, Any]] = deque([("", value)])
    while left:
        path, one = left.popleft()
        is_open = isinstance(one, (*CONTAINERS, tuple)) or _is_own(type(one).__module__, "")
        if len(marks) + len(left) + (len(one) if isinstance(one, dict | list | set | deque) else 0) > PARTS_MAX:
            return {"length": str(len(value))} if isinstance(value, dict | list | set | deque) else {}
        text = ascii(one[:1_000] if isinstance(one, str | bytes) else one) if is_scalar(one) else type(one).__name__
        marks[path] = short_digest(text.encode())
        parts = parts_of(one) if is_open and not is_scalar(one) else None
        left += ((short_digest(f"{path}{key!a}".encode()), part) for key, part in (parts or {}).items() if is_scalar(key))
    return marks


def _search(first: types.FunctionType) -> Variables:
    found = Variables([], {})
    functions = [first]
    package = str(first.__module__).partition(".")[0]
    for function in functions:
        names = set(_names(function.__code__))
        left: list[tuple[Mapping[str, Any], str | None]] = [(_cells(function), None), (function.__globals__, function.__module__)]
        seen: set[int] = set()
        for namespace, owner in left:
            for name in sorted(namespace.keys() & names if owner else namespace):
                value = namespace.get(name)
                if isinstance(value, ContextVar):
                    found.in_context.append(value)
                elif called := [one for one in _unwrapped(value) if _is_own(one.__module__, package)]:
                    functions += [one for one in called if one not in functions and len(functions) < FUNCTIONS_MAX]
                elif id(value) not in seen and (inner := _own_namespace(value, package)) is not None:
                    seen.add(id(value))
                    left.append(inner)
                if owner and not (callable(value) or isinstance(value, types.ModuleType | ContextVar | property)):
                    found.in_modules[f"{owner}.{name}"] = namespace, name
    return found


def _own_namespace(value: Any, package: str) -> tuple[Mapping[str, Any], str] | None:
    """Returns the attributes and name of a module, a class or an instance's class, or None if it belongs to a library."""
    if isinstance(value, types.ModuleType):
        return (vars(value), value.__name__) if _is_own(value.__name__, package) else None
    kind = value if isinstance(value, type) else type(value)
    return (vars(kind), f"{kind.__module__}.{kind.__name__}") if _is_own(kind.__module__, package) else None


def _unwrapped(value: Any) -> Iterator[types.FunctionType]:
    """Yields `value` if it is a plain function, and then the functions that it wraps. The SDK's own functions are left out."""
    for _ in range(len(_WRAPPED) * 2):
        if type(value) is types.FunctionType and not value.__globals__.get("__name__", "").startswith("taskquorum."):
            yield value
        if not isinstance(value, types.FunctionType | types.MethodType | functools.partial | staticmethod | classmethod):
            return
        value = next(filter(None, (getattr(value, name, None) for name in _WRAPPED)), None)


def _cells(function: types.FunctionType) -> Mapping[str, Any]:
    return parts_of(function) or {}


def _names(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in filter(inspect.iscode, code.co_consts):
        yield from _names(inner)


@functools.lru_cache(maxsize=1_024)
def _is_own(module: str, package: str) -> bool:
    """Returns whether a module belongs to the program: it is in `package`, or is not installed as a library."""
    top = str(module).partition(".")[0]
    file = getattr(sys.modules.get(module), "__file__", None)
    return top != "taskquorum" and (top in (package, "__main__") or (file is not None and not file.startswith(_LIBRARIES)))
