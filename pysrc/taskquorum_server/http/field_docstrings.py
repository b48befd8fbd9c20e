"""Reads the docstrings below the fields of the API's schemas. Python does not keep them, so they come from the source."""

from __future__ import annotations

import ast
import inspect
import sys
from functools import cache
from itertools import pairwise


def field_docstrings(schema: type) -> dict[str, str]:
    """Returns the docstring of each field that has one, including inherited fields."""
    found: dict[str, str] = {}
    for base in reversed(schema.__mro__):
        if base.__module__.startswith("taskquorum"):
            found |= _of_module(base.__module__).get(base.__name__, {})
    return found


@cache
def _of_module(name: str) -> dict[str, dict[str, str]]:
    try:
        tree = ast.parse(inspect.getsource(sys.modules[name]))
    except OSError:  # The installation has only bytecode.
        return {}
    classes: dict[str, dict[str, str]] = {}
    for definition in tree.body:
        if isinstance(definition, ast.ClassDef):
            for pair in pairwise(definition.body):
                match pair:
                    case ast.AnnAssign(target=ast.Name(id=field)), ast.Expr(value=ast.Constant(value=str(text))):
                        classes.setdefault(definition.name, {})[field] = " ".join(text.split())
    return classes
