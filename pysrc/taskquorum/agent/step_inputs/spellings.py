"""Gives the calls `pay(7)` and `pay(order=7)` one spelling, so that a repeated effect is recognised in either form."""

from __future__ import annotations

import annotationlib
import inspect
from collections.abc import Callable, Mapping
from typing import Any

from taskquorum.agent.step_inputs.value_walk import ATOMS


def usual_spelling(
    function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]] | None:
    """Returns the arguments without those that equal their default, and by position where that is possible.

    Returns None if the call already has that form, or if the function has no signature that fits it.
    """
    try:
        signature = inspect.signature(function, annotation_format=annotationlib.Format.STRING)
        bound = signature.bind(*arguments, **keywords)
    except TypeError, ValueError:
        return None
    has_extra_arguments = any(signature.parameters[name].kind is inspect.Parameter.VAR_POSITIONAL for name in bound.arguments)
    for name, value in list(bound.arguments.items()):
        if not has_extra_arguments and _is_default(value, signature.parameters[name].default):
            del bound.arguments[name]
    is_unchanged = len(bound.args) == len(arguments) and len(bound.kwargs) == len(keywords)
    return None if is_unchanged else (bound.args, bound.kwargs)


def _is_default(value: Any, default: Any) -> bool:
    return type(value) in ATOMS and type(value) is type(default) and value == default
