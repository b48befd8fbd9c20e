"""Wraps a task function so that its data and result are converted and validated using its annotations.

See docs/guides/types.md.
"""

from __future__ import annotations

import functools
import inspect
import typing
from annotationlib import Format
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.runtime.callers import is_async
from taskquorum.client.task import Dag
from taskquorum.common import arrays
from taskquorum.common.typed_values import Converter, WrongTypeError, converter, declares_array
from taskquorum.common.wrapped_floats import round_trip

if TYPE_CHECKING:
    from taskquorum.agent.context import Context


def with_types(function: Callable[..., Any]) -> TypedFunction:
    """Returns the typed wrapper for a task function. The wrapper is async if the function is.

    Raises TypeError if an annotation cannot be resolved, or if JSON cannot be converted to it.
    """
    return _AsyncTypedFunction(function) if is_async(function) else TypedFunction(function)


class TypedFunction:
    """A task function with type conversion. Only the function is pickled, and a child process reads the annotations again."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.untyped_function = function
        self._data = converter(data_type(function))
        self.takes_arrays = declares_array(data_type(function))
        self.returns = return_type(function)
        self._returns_arrays = self.returns is not Any and declares_array(self.returns)
        self._result = None if self.returns is Any else converter(self.returns)

    def __reduce__(self) -> tuple[Any, ...]:
        return with_types, (self.untyped_function,)

    def __call__(self, context: Context, data: Any) -> Any:
        result = self.untyped_function(context, _converted(self._data, data, "data"))
        return self._checked_later(context, result) if inspect.isawaitable(result) else self._checked(context, result)

    async def _checked_later(self, context: Context, result: Awaitable[Any]) -> Any:
        return self._checked(context, await result)

    def _checked(self, context: Context, result: Any) -> Any:
        """Validates the result's JSON form, which is what clients receive. A dataclass does not validate its own fields."""
        if self._result is None or isinstance(result, Dag):
            return result
        if not self._returns_arrays:
            _converted(self._result, round_trip(result, "result"), "result")
            return result
        packed = arrays.pack(result)
        _converted(self._result, packed.as_read(lambda value: round_trip(value, "result")), "result")
        context._state.packed_result = packed
        return packed.value


class _AsyncTypedFunction(TypedFunction):
    async def __call__(self, context: Context, data: Any) -> Any:
        return await super().__call__(context, data)


def _converted(convert: Converter, value: Any, what: str) -> Any:
    try:
        return convert(value, what)
    except WrongTypeError as error:
        raise TaskFailed(f"{what}_wrong_type", str(error), retryable=False) from error


def data_type(function: Callable[..., Any]) -> Any:
    """Returns the type of the function's data, or `Any` if it has no annotation. Raises TypeError if it cannot be resolved."""
    parameters = list(_signature(function).parameters.values())
    has_data = len(parameters) > 1 and parameters[1].kind < inspect.Parameter.VAR_POSITIONAL
    return _resolved(function, parameters[1].annotation) if has_data else Any


def return_type(function: Callable[..., Any]) -> Any:
    """Returns the function's return type, with any `Awaitable` removed, or `Any` if it has no annotation.

    Raises TypeError if the annotation cannot be resolved.
    """
    kind = _resolved(function, _signature(function).return_annotation)
    origin = typing.get_origin(kind)
    return typing.get_args(kind)[-1] if isinstance(origin, type) and issubclass(origin, Awaitable) else kind


def _signature(function: Callable[..., Any]) -> inspect.Signature:
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def _resolved(function: Any, annotation: Any) -> Any:
    """Resolves one annotation of a function.

    Resolving all of them at once could fail, because the type of `ctx` is often imported only for type checking.
    """
    if annotation is inspect.Signature.empty:
        return Any
    while isinstance(function := inspect.unwrap(function), functools.partial):
        function = function.func
    written = function if inspect.isroutine(function) else inspect.unwrap(type(function).__call__)
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return typing.get_type_hints(holder, getattr(written, "__globals__", {}), include_extras=True)["it"]
    except (NameError, AttributeError, SyntaxError) as error:
        raise TypeError(
            f"the annotation {annotation!r} cannot be resolved ({error}). Define or import it at the top level of the module."
        ) from error
