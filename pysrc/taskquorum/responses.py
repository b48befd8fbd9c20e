"""The types of the client's responses, such as `responses.Question`, for use in annotations.

Type checkers read them as `TypedDict`s from responses.pyi. At run time, each name stands for a plain mapping. That keeps imports
fast, and keeps libraries that validate annotations from rejecting the response of an older or newer node.
"""

from collections.abc import Mapping
from typing import Any


def __getattr__(name: str) -> Any:
    if not name[:1].isupper():
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return Mapping[str, Any]
