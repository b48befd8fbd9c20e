"""Rebuilds an exception from the description that `error_details.py` wrote.

A stored row is only data. It selects among the exception classes that already exist, and the instance is filled in directly, so
the class's constructor and property setters do not run.
"""

from __future__ import annotations

import base64
import contextlib
import io
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from types import BuiltinFunctionType
from typing import Any, Final
from uuid import UUID

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.step_errors.error_classes import exception_class, lineage, live_classes, stand_in
from taskquorum.agent.step_errors.error_details import slots
from taskquorum.agent.step_errors.error_http import RecordedHeaders, RecordedRequest, RecordedResponse
from taskquorum.common.imported import imported

OnLostRead = Callable[[str], None] | None
"""Is called with the name of an attribute that was not stored in full, whenever some code reads it."""


def rebuild(details: Any, on_lost_read: OnLostRead = None) -> Exception | None:
    """Returns the described exception, or None if the description is missing, damaged or not that of an `Exception`."""
    try:
        return _error(details, on_lost_read)
    except Exception:  # noqa: BLE001 — Any client may have written the row, and the caller has a fallback.
        return None


def rebuild_from_text(name: str, message: str) -> Exception | None:
    """Rebuilds an exception from only its class name and message, which is all that earlier releases recorded."""
    try:
        kind = exception_class([name])
        if kind is None:
            return None
        if kind is TaskFailed:
            return TaskFailed(*message.split(": ", 1))
        with contextlib.suppress(Exception):
            error = kind(message)
            str(error)
            return error
        return _error({"classes": [name], "args": [message]})
    except Exception:  # noqa: BLE001 — The class's own code runs here, and the caller has a fallback.
        return None


def _error(details: Mapping[str, Any], on_lost_read: OnLostRead = None) -> Exception | None:
    names = details["classes"]
    args = tuple(_value(details.get("args", [])))
    attributes = details.get("attributes", {})
    if "group" in details:
        message, members = details["group"]
        args = (_value(message), [_error_or_placeholder(member, on_lost_read) for member in members])
    text = _value(details["text"]) if "text" in details else args[0] if len(args) == 1 else None
    for first in range(len(names)):  # If a class cannot be instantiated, fall back to its bases.
        kind = exception_class(names[first:])
        if kind is None:
            break
        with contextlib.suppress(Exception):
            error = _validation_error(kind, details) if "validation" in details and not first else _instance(kind, args)
            _fill(error, attributes)
            if isinstance(text, str) and not _reads_as(error, text, details.get("is_cut", False)):
                with contextlib.suppress(Exception):
                    error = _fill(_instance(_with_text(kind, text), args), attributes)
            if "lost" in details and on_lost_read is not None and "validation" not in details:
                guarded = _with_guards(type(error), details["lost"], str(error), on_lost_read)
                error = _fill(_instance(guarded, args), attributes)
            if "cause" in details:
                error.__cause__ = rebuild(details["cause"], on_lost_read)
            if "context" in details:
                error.__context__ = rebuild(details["context"], on_lost_read)
            return error
    return None


def _error_or_placeholder(details: Mapping[str, Any], on_lost_read: OnLostRead) -> Exception:
    error = rebuild(details, on_lost_read)
    return (
        Exception(
            f"the recorded exception {details['classes'][:1]} could not be rebuilt. Import its class before the step is replayed."
        )
        if error is None
        else error
    )


def _instance(kind: type[Exception], args: tuple[Any, ...]) -> Exception:
    constructors = (vars(base).get("__new__") for base in kind.__mro__)
    for new in (one for one in constructors if isinstance(one, BuiltinFunctionType)):
        # Only the built-in base class that determines the memory layout can allocate the instance.
        with contextlib.suppress(TypeError):
            error: Exception = new(kind, *args) if issubclass(kind, BaseExceptionGroup) else new(kind)
            vars(BaseException)["args"].__set__(error, args)
            return error
    raise TypeError(
        f"cannot rebuild a step's recorded exception: its class {kind.__qualname__} cannot be instantiated. Raise "
        "another exception class in the step"
    )


def _fill(error: Exception, attributes: Mapping[str, Any]) -> Exception:
    descriptors = slots(type(error))
    for name, written in attributes.items():
        value = _value(written, error)
        if name in descriptors:
            with contextlib.suppress(AttributeError, TypeError, OverflowError):
                descriptors[name].__set__(error, value)
        else:
            vars(error)[name] = value
    response = imported("urllib.response")
    if response is not None and isinstance(error, response.addinfourl):
        # urllib's HTTPError also acts as a file and forwards unknown attributes to an underlying file, so give it an empty one.
        # The file wrapper is created as a separate object and copied. Initialising the error itself would call
        # `repr(error)`, which fails if the error's attributes were not recorded.
        vars(error).update(vars(response.addbase(io.BytesIO())))
    return error


def _reads_as(error: Exception, text: str, is_cut: bool) -> bool:
    try:
        repr(error)
        return str(error).startswith(text) if is_cut else str(error) == text
    except Exception:  # noqa: BLE001 — The class's own methods run here, and may need an attribute that was not recorded.
        return False


def _with_text(kind: type[Exception], text: str) -> type[Exception]:
    """Returns a subclass with a fixed message, for a class that builds its message from objects that were not recorded."""
    return stand_in([kind], lineage(kind), _fixed_text(text))


def _fixed_text(text: str) -> dict[str, Any]:
    return {"__str__": lambda self: text, "__repr__": lambda self: f"{type(self).__name__}({text!r})"}


def _with_guards(kind: type[Exception], lost: Sequence[str], text: str, on_lost_read: Callable[[str], None]) -> type[Exception]:
    """Returns a subclass that reports each read of these attributes. Its message is fixed, so that logging reads none."""

    def read(self: Exception, name: str) -> Any:
        if name in lost:
            on_lost_read(name)
        return kind.__getattribute__(self, name)

    return stand_in([kind], lineage(kind), {**_fixed_text(text), "__getattribute__": read})


def _validation_error(kind: Any, details: Mapping[str, Any]) -> Exception:
    """Rebuilds Pydantic's ValidationError, which stores its content outside Python and needs its own constructor."""
    core = sys.modules["pydantic_core"]
    if not issubclass(kind, core.ValidationError):
        raise TypeError(f"expected a subclass of Pydantic's ValidationError, got {kind.__qualname__}")
    title, problems = _value(details["validation"])
    lines = []
    for problem in problems:
        line = {name: problem[name] for name in ("type", "loc", "input", "ctx") if name in problem}
        try:
            is_standard = core.ValidationError.from_exception_data(title, [line]).errors()[0]["msg"] == problem["msg"]
        except KeyError, TypeError:
            is_standard = False
        custom = {"type": core.PydanticCustomError(problem["type"], problem["msg"], problem.get("ctx"))}
        lines.append(line if is_standard else line | custom)
    error: Exception = core.ValidationError.from_exception_data(title, lines)
    return error


def _enum(parts: Sequence[Any]) -> Any:
    kind, name, value = parts
    for found in live_classes(kind, Enum)[-1:]:
        return vars(found)["_member_map_"].get(name, value)
    return value


_READERS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "text": lambda value: base64.b64decode(value).decode(errors="surrogatepass"),
    "utf8": str.encode,
    "bytes": base64.b64decode,
    "int": lambda value: int(value, 16),
    "float": float,
    "Decimal": Decimal,
    "UUID": UUID,
    "datetime": datetime.fromisoformat,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timedelta": lambda value: timedelta(*value),
    "path": Path,
    "enum": _enum,
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
    "dict": dict,
    "headers": RecordedHeaders,
    "request": lambda value: RecordedRequest(**value),
    "response": lambda value: RecordedResponse(**value),
}


def _value(value: Any, owner: Exception | None = None) -> Any:
    """Rebuilds a recorded attribute of the exception `owner`. A recorded reference to the exception itself becomes `owner`."""
    if isinstance(value, list):
        return [_value(item, owner) for item in value]
    if not isinstance(value, dict):
        return value
    if "$" not in value:
        return {name: _value(item, owner) for name, item in value.items()}
    if value["$"] == "error":
        return rebuild(value["value"])
    if value["$"] == "self":
        return owner
    # The value may have been recorded by a later release that supports more types.
    with contextlib.suppress(KeyError, TypeError):
        return _READERS[value["$"]](_value(value["value"], owner))
    return None
