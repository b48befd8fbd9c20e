"""A task's function whose data and result are converted and checked by its annotations (docs/types.md)."""

from __future__ import annotations

import functools
import inspect
import sys
import typing
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.steps.plans import is_async
from taskquorum.client.task import Dag
from taskquorum.common.json_values import decode, encode
from taskquorum.common.typed_values import Converter, WrongTypeError, converter

if TYPE_CHECKING:
    from taskquorum.agent.context import Context


def with_types(function: Callable[..., Any]) -> TypedFunction:
    """Async if the function is. Raises TypeError for annotations that cannot be resolved, or that JSON cannot become."""
    return _AsyncTypedFunction(function) if is_async(function) else TypedFunction(function)


class TypedFunction:
    """Pickled as the function alone: another process reads the annotations again."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        parameters = list(_signature(function).parameters.values())
        has_data = len(parameters) > 1 and parameters[1].kind < inspect.Parameter.VAR_POSITIONAL
        self._data = converter(_resolved(function, parameters[1].annotation) if has_data else Any)
        self.returns = return_type(function)
        self._result = None if self.returns is Any else converter(self.returns)

    def __reduce__(self) -> tuple[Any, ...]:
        return with_types, (self._function,)

    def __call__(self, context: Context, data: Any) -> Any:
        result = self._function(context, _converted(self._data, data, "data"))
        return self._checked_later(result) if inspect.isawaitable(result) else self._checked(result)

    async def _checked_later(self, result: Awaitable[Any]) -> Any:
        return self._checked(await result)

    def _checked(self, result: Any) -> Any:
        """Its JSON is checked, which is what readers get: a dataclass does not check its own fields."""
        if self._result is not None and not isinstance(result, Dag):
            _converted(self._result, decode(encode(result, "result")), "result")
        return result


class _AsyncTypedFunction(TypedFunction):
    async def __call__(self, context: Context, data: Any) -> Any:
        return await super().__call__(context, data)


def _converted(convert: Converter, value: Any, what: str) -> Any:
    try:
        return convert(value, what)
    except WrongTypeError as error:
        raise TaskFailed(f"{what}_wrong_type", str(error), retryable=False) from error


def return_type(function: Callable[..., Any]) -> Any:
    """Of the value, also where that is awaited first; Any without an annotation. Raises TypeError."""
    kind = _resolved(function, _signature(function).return_annotation)
    origin = typing.get_origin(kind)
    return typing.get_args(kind)[-1] if isinstance(origin, type) and issubclass(origin, Awaitable) else kind


def _signature(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def _resolved(function: Any, annotation: Any) -> Any:
    """One annotation alone: that of `ctx` may name what is imported for type checkers only."""
    if annotation is inspect.Signature.empty:
        return Any
    while isinstance(function := inspect.unwrap(function), functools.partial):
        function = function.func
    written = function if inspect.isroutine(function) else inspect.unwrap(type(function).__call__)
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return typing.get_type_hints(holder, getattr(written, "__globals__", {}), include_extras=True)["it"]
    except (NameError, AttributeError, SyntaxError) as error:
        raise TypeError(f"the annotation {annotation!r}: {error}: define or import it at the top level of the module") from error
