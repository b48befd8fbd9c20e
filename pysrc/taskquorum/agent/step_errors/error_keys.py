"""Masks API keys in the exception of a step, because errors are recorded and some servers echo a key that they reject.

The exception is changed in place. The step's record, the task's error and its traceback are therefore all masked, and the first
attempt sees the same text as a replay.
"""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterable, Iterator
from typing import Any, Final

from taskquorum.common.secret_values import known_secrets

_ERRORS_MAX: Final = 100
_DEPTH_MAX: Final = 20


def mask_keys(error: BaseException) -> None:
    """Masks the keys in an exception, its causes and the members of its groups. Never raises."""
    errors = _related(error)
    mask = KeyMask(source for one in errors for source in _sources(one))
    for one in errors if mask.keys else ():
        with contextlib.suppress(Exception):  # The attributes may be properties of the user's own classes.
            mask.apply_to_attributes(one, list(vars(one)))
            one.args = mask.apply(one.args)
        with contextlib.suppress(Exception):
            mask.apply_to_attributes(getattr(one, "response", None), ("_content", "_text"))


class KeyMask:
    """Masks the secrets in the environment, and the keys in the `request` of each of the given objects."""

    def __init__(self, sources: Iterable[Any]) -> None:
        self.keys = known_secrets(sources)
        self._seen: dict[int, tuple[Any, Any]] = {}
        """Each container and its masked form by id. Containers may be shared or contain themselves."""

    def apply(self, value: Any, depth: int = 0) -> Any:
        """Returns a masked copy of text or plain data, or the value itself if it contains no key."""
        if type(value) in (str, bytes):
            for key in self.keys:
                old, new = (key, "***") if isinstance(value, str) else (key.encode(errors="replace"), b"***")
                value = value.replace(old, new)
            return value
        if type(value) not in (dict, list, tuple) or depth > _DEPTH_MAX:
            return value
        if id(value) not in self._seen:
            self._seen[id(value)] = (value, value)
            items = list(value.values() if isinstance(value, dict) else value)
            masked = [self.apply(item, depth + 1) for item in items]
            if any(one is not item for one, item in zip(masked, items, strict=True)):
                copy = dict(zip(value, masked, strict=True)) if isinstance(value, dict) else type(value)(masked)
                self._seen[id(value)] = (value, copy)
        return self._seen[id(value)][1]

    def apply_to_attributes(self, owner: Any, names: Iterable[str]) -> None:
        attributes = vars(owner)
        attributes.update({name: self.apply(attributes[name]) for name in names if name in attributes})


def _related(error: BaseException) -> list[BaseException]:
    found = [error]
    for one in found:
        members = one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        for other in (one.__cause__, one.__context__, *members):
            if other is not None and len(found) < _ERRORS_MAX and not any(other is known for known in found):
                found.append(other)
    return found


def _sources(error: BaseException) -> Iterator[Any]:
    """Yields the objects that may hold the request that has failed."""
    yield error
    # The openai package removes the key from the request in its errors, but the function that raises them has the response.
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith("openai."):
            yield frame.f_locals.get("response")
