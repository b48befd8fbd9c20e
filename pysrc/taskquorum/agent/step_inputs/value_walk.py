"""Turns any value into bytes that are equal for equal data, without calling clients, iterators or other resources."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import io
import itertools
import math
import operator
import queue
import random
import re
import sys
import types
from collections import deque
from collections.abc import Callable, Container, Iterator, MappingView
from datetime import date, timedelta
from hashlib import sha256
from pathlib import PurePath
from typing import Any, Final

import orjson

from taskquorum.agent.step_inputs.stable_values import defaults_of, fields_at_default, with_plain_exponents

ITEMS_MAX: Final = 100_000
"""Maximum number of cells in an array or a data frame."""
PART_BYTES: Final = 4_000
"""Each part of a value that is not plain JSON counts as this many bytes, because visiting it in Python is slow."""

_OPTIONS: Final = orjson.OPT_SORT_KEYS | orjson.OPT_NON_STR_KEYS | orjson.OPT_PASSTHROUGH_DATACLASS
ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})
CALLABLES: Final = (types.FunctionType, types.MethodType, functools.partial)
_RESOURCE: Final = ("close", "aclose", "__enter__", "__aenter__", "__await__", "__next__", "__anext__", "__dask_graph__")
_DATA_MODULES: Final = (
    "types",
    "collections",
    "argparse",
    "string",
    "email.message",
    "taskquorum.client.task",
    "taskquorum.common.blob",
)
"""The modules of the standard library and the SDK whose objects are data."""


class Walk:
    """Reads one value. Raises OverflowError as soon as that would cost more than `allowance` bytes."""

    def __init__(self, shared_name: Callable[[Any], str | None], own_modules: Container[str], allowance: float) -> None:
        self.cost = 0
        self._shared_name = shared_name
        self._own_modules = own_modules
        self._allowance = allowance
        self.opaque: list[Any] = []
        """The parts whose content is not in the bytes."""
        self.state: list[bytes] = []
        """The state of parts such as iterators and queues. It shows a change, but depends on timing and identifies nothing."""
        self.client_state: list[bytes] = []
        """The same for the program's own clients, whose counters and connections a replay is not expected to have."""
        self.defaults: set[str] = set()
        """The fields that were left out because they have their default values."""
        self._seen: dict[int, tuple[Any, bytes]] = {}

    def text(self, value: Any) -> bytes:
        if type(value) not in ATOMS and (name := self._shared_name(value)) is not None:
            return name.encode()
        try:
            # Without `default`, no Python code runs, so another thread cannot change the value meanwhile.
            is_binary = type(value) in (bytes, bytearray)
            text = b"b" + value if is_binary else with_plain_exponents(orjson.dumps(value, option=_OPTIONS))
        except TypeError:
            return self._once(value)
        self.cost += len(text)
        return text

    def json_of_items(self, items: list[Any]) -> bytes:
        """Returns the items as comma-separated JSON, without brackets. Raises TypeError if an item is not plain JSON."""
        text = with_plain_exponents(orjson.dumps(items, option=_OPTIONS))
        self.cost += len(text)
        return text[1:-1]

    def _once(self, value: Any) -> bytes:
        if id(value) not in self._seen:
            if self.cost + PART_BYTES * (len(value) if type(value) in (list, dict) else 1) > self._allowance:
                raise OverflowError
            self._seen[id(value)] = (value, b"")
            self.cost = self.cost + PART_BYTES
            text = self._parts(value)
            self._seen[id(value)] = value, text and sha256(text).digest()
        return self._seen[id(value)][1]

    def _parts(self, value: Any) -> bytes:
        kind: Any = type(value)
        if issubclass(kind, str | int | float | range):
            return hex(value).encode() if issubclass(kind, int) else str(value).encode(errors="surrogatepass")
        if issubclass(kind, dict | types.MappingProxyType):
            return b"{%b}" % b",".join(sorted(self.text(key) + b":" + self.text(one) for key, one in list(value.items())))
        if issubclass(kind, list | tuple | deque | MappingView | set | frozenset):
            items = [self.text(one) for one in list(value)]
            return b"[%b]" % b",".join(sorted(items) if issubclass(kind, set | frozenset) else items)
        if kind is re.Pattern or issubclass(kind, BaseException):
            return self.text(value.pattern if kind is re.Pattern else [kind.__name__, str(value)[:200]])
        if kind in CALLABLES or kind is types.BuiltinMethodType or _wrapped(value) is not None:
            self.opaque.append(getattr(value, "__code__", None) or sys.intern(str(getattr(value, "__name__", ""))))
            return b",".join(filter(None, (self.text(one) for _, one, _ in captured(value))))
        if kind is types.CoroutineType and inspect.getcoroutinestate(value) == inspect.CORO_CREATED:
            variables = inspect.getcoroutinelocals(value).items()
            return self.text([value.__name__, {name: one for name, one in variables if name not in value.cr_code.co_freevars}])
        if kind in (io.StringIO, io.BytesIO) and not value.closed:
            return self.text(value.getvalue())
        return self._object(value, kind)

    def _object(self, value: Any, kind: Any) -> bytes:
        package = "" if kind.__module__ in _DATA_MODULES else kind.__module__.partition(".")[0]
        if package == "taskquorum":
            return b""
        is_hashed_by_value = kind.__hash__ not in (None, object.__hash__) and kind.__str__ is not object.__str__
        is_simple = (
            package in sys.stdlib_module_names or "url" in kind.__name__.lower() or not (kind.__dictoffset__ or slots_of(kind))
        )
        is_simple |= issubclass(kind, date | timedelta | PurePath)
        if is_hashed_by_value and is_simple and " at 0x" not in (shown := str(value)):
            return self.text(shown)  # An immutable value such as a path, a decimal or a URL.
        if package in sys.stdlib_module_names or issubclass(kind, type) or is_resource(kind):
            self.opaque.append(value)
            is_client = kind.__module__ in self._own_modules and not issubclass(kind, Iterator)
            (self.client_state if is_client else self.state).append(self._state_of(value, kind))
            return b""
        return self._table(value) if hasattr(kind, "__array__") else self._fields(value, kind)

    def _state_of(self, value: Any, kind: Any) -> bytes:
        state: Any = None
        if kind is types.GeneratorType:
            variables = inspect.getgeneratorlocals(value).values()
            state = [inspect.getgeneratorstate(value), *(one for one in variables if type(one) in ATOMS)]
        elif issubclass(kind, Iterator) and kind.__module__ in ("builtins", "itertools"):
            state = repr(value) if kind is itertools.count else operator.length_hint(value)
        elif issubclass(kind, queue.Queue | queue.SimpleQueue | asyncio.Queue):
            state = value.qsize()
        elif kind is random.Random:
            state = hash(value.getstate()[1])
        elif kind.__module__ == "xml.etree.ElementTree" and hasattr(kind, "iter"):
            state = [(str(one.tag), one.text, one.attrib) for one in value.iter()]
        elif kind.__module__ in self._own_modules and not issubclass(kind, type):
            return self._fields(value, kind)
        return b"" if state is None else self.text(state)

    def _fields(self, value: Any, kind: Any) -> bytes:
        fields = dict(object.__getattribute__(value, "__dict__")) if kind.__dictoffset__ else {}
        for name, slot in slots_of(kind):
            with contextlib.suppress(AttributeError):
                fields[name] = slot.__get__(value)
        unset = fields_at_default(value)
        self.defaults.update(f"{name}={one}" for name in unset if type(one := fields.get(name)) in ATOMS)
        for name in (*unset, *cached_names(kind)):
            fields.pop(name, None)
        # An attribute that is None or a resource is left out, so that opening a connection on first use is not a change.
        texts = ((name, self.text(one)) for name, one in sorted(fields.items()) if one is not None)
        return b",".join([kind.__name__.encode(), *(name.encode() + b"=" + text for name, text in texts if text)])

    def _table(self, value: Any) -> bytes:
        """Handles arrays, data frames and tensors through NumPy's protocol."""
        if math.prod(value.shape) > ITEMS_MAX:
            raise OverflowError
        array = value.__array__()
        content = self.text(array.tolist() if array.dtype.hasobject else array.tobytes())
        return self.text([array.shape, [str(one) for one in getattr(value, "columns", ())]]) + content


@functools.lru_cache(maxsize=1_024)
def is_resource(kind: type) -> bool:
    # A dataclass or a model is data even if it has a method or a field named `close`.
    return any(hasattr(kind, name) for name in (_RESOURCE[2:] if defaults_of(kind) else _RESOURCE))


@functools.lru_cache(maxsize=1_024)
def slots_of(kind: type) -> list[tuple[str, Any]]:
    found = ((name, one) for base in kind.__mro__ for name, one in vars(base).items() if type(one) is types.MemberDescriptorType)
    return [
        (name, one) for name, one in found if not name.startswith("__") or name in ("__pydantic_extra__", "__pydantic_private__")
    ]


@functools.lru_cache(maxsize=1_024)
def cached_names(kind: type) -> list[str]:
    return [name for base in kind.__mro__ for name, one in vars(base).items() if isinstance(one, functools.cached_property)]


def _wrapped(function: Any) -> Any:
    """Returns the function inside a decorator or a cache, whose own state is not an input."""
    is_wrapper = type(function) is types.FunctionType or type(function).__module__ == "functools"
    return getattr(function, "__wrapped__", None) if is_wrapper else None


def may_capture(function: Any) -> bool:
    """Returns whether `captured` could yield any values for the function. It is False for a plain module-level function."""
    if type(function) is types.FunctionType:
        return "<" in function.__qualname__ or hasattr(function, "__wrapped__")
    return function is not None


def captured(function: Any) -> Iterator[tuple[str, Any, types.CellType | None]]:
    """Yields the values that a function carries with it, each with its name and its closure cell."""
    if type(function) is not functools.partial and (inner := _wrapped(function)) is not None:
        yield from captured(inner)
    elif type(function) is functools.partial:
        yield from ((f"partial {at + 1}", one, None) for at, one in enumerate(function.args))
        yield from ((name, one, None) for name, one in function.keywords.items())
        yield from captured(function.func)
    elif type(function) is not types.FunctionType:
        owner = function.__self__ if type(function) in (types.MethodType, types.BuiltinMethodType) else function
        yield "self", owner, None
    elif "<" in function.__qualname__ and not function.__globals__.get("__name__", "").startswith("taskquorum."):
        code = function.__code__
        names = reversed(code.co_varnames[: code.co_argcount])
        yield from ((name, one, None) for name, one in zip(names, reversed(function.__defaults__ or ()), strict=False))
        yield from ((name, one, None) for name, one in (function.__kwdefaults__ or {}).items())
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with contextlib.suppress(ValueError):  # The variable has not been assigned yet.
                yield name, cell.cell_contents, cell
