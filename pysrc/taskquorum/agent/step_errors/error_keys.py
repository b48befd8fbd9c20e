"""Masks API keys in the exception of a step, because errors are recorded and some servers echo a key that they reject.

The exception is changed in place, so that the first attempt sees the same text as a replay. An exception that cannot be changed,
such as Pydantic's, is masked only in the step's record (see error_details.py).
"""

from __future__ import annotations

import contextlib
import re
import traceback
from collections.abc import Iterable, Iterator
from typing import Any, Final

from taskquorum.agent.step_errors.error_details import slots
from taskquorum.common.secret_values import known_secrets, without_credentials

_ERRORS_MAX: Final = 100
_DEPTH_MAX: Final = 40


def mask_keys(error: BaseException) -> None:
    """Masks the keys in an exception, its causes and the exceptions that it holds. Never raises."""
    errors = _related(error)
    mask = KeyMask(source for one in errors for source in _sources(one))
    for one in errors:
        with contextlib.suppress(Exception):  # The attributes may be properties of the user's own classes.
            mask.apply_to_attributes(one, list(vars(one)))
            one.args = tuple(map(_message, mask.apply(one.args)))
            # Other attributes keep their URLs, because a handler may send the request again.
            if "message" in vars(one):
                vars(one)["message"] = _message(vars(one)["message"])
        for name, slot in slots(type(one)).items():
            with contextlib.suppress(AttributeError):  # The slot is empty or read-only.
                masked = mask.apply(value := slot.__get__(one))
                if masked is not None and (masked is not value or name == "strerror"):
                    slot.__set__(one, _message(masked))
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
        if type(value) not in (dict, list, tuple) or depth > _DEPTH_MAX or not self.keys:
            return value
        if id(value) not in self._seen:
            self._seen[id(value)] = (value, value)
            items = list(value.items() if isinstance(value, dict) else value)
            masked = [self.apply(item, depth + 1) for item in items]
            if any(one is not item for one, item in zip(masked, items, strict=True)):
                self._seen[id(value)] = (value, type(value)(masked))
        return self._seen[id(value)][1]

    def apply_to_attributes(self, owner: Any, names: Iterable[str]) -> None:
        attributes = vars(owner)
        attributes.update({name: self.apply(attributes[name]) for name in names if name in attributes})


def _message(value: Any) -> Any:
    """Masks the URLs in a message. A value that is only a URL is data, such as the target of a redirect, and must stay usable."""
    return without_credentials(value) if type(value) is str and not re.fullmatch(r"[\w+.-]+://\S*", value) else value


def _related(error: BaseException) -> list[BaseException]:
    found = [error]
    for one in found:
        members = one.exceptions if isinstance(one, BaseExceptionGroup) else vars(BaseException)["args"].__get__(one)
        for other in (one.__cause__, one.__context__, *members):
            if isinstance(other, BaseException) and len(found) < _ERRORS_MAX and not any(other is known for known in found):
                found.append(other)
    return found


def _sources(error: BaseException) -> Iterator[Any]:
    """Yields the objects that may hold the request that has failed."""
    yield error
    # The openai package removes the key from the request in its errors, but the function that raises them has the response.
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith("openai."):
            yield frame.f_locals.get("response")
