"""Masks API keys and the secrets of failed commands in exceptions, because errors are recorded and some servers echo a key.

A step's exception is changed in place, so that the first attempt sees the same text as a replay. An exception that cannot be
changed, such as Pydantic's, is masked only in the step's record (see error_details.py).
"""

from __future__ import annotations

import contextlib
import re
import subprocess
import traceback
from collections.abc import Iterable, Iterator
from typing import Any, Final

from taskquorum.agent.step_errors.error_details import slots
from taskquorum.common.secret_arguments import secrets_in, without_arguments
from taskquorum.common.secret_values import known_secrets, without_credentials, without_url_passwords

_ERRORS_MAX: Final = 100
_DEPTH_MAX: Final = 40
_ARGUMENT_LENGTH_MIN: Final = 6
"""A shorter secret of a command is not masked in the command's output, because that would garble the output."""


def mask_keys(error: BaseException) -> None:
    """Masks the keys in an exception, its causes and the exceptions that it holds. Never raises."""
    errors = _related(error)
    mask = _mask_of(errors)
    for one in errors:
        with contextlib.suppress(Exception):
            _mask_command(one)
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


def masked_text(text: str, error: BaseException) -> str:
    """Masks the secrets in a message or traceback of an exception, which itself stays as it is. Never raises."""
    with contextlib.suppress(Exception):  # Reading an exception runs code of the user's own classes.
        text = _mask_of(_related(error)).apply(text)
    return without_url_passwords(text)


def _mask_of(errors: list[BaseException]) -> KeyMask:
    mask = KeyMask(source for one in errors for source in _sources(one))
    for command in filter(None, map(_command_of, errors)):
        with contextlib.suppress(Exception):  # An argument may be an object of the user's own class.
            mask.add_command(command)
    return mask


def _command_of(error: BaseException) -> Any:
    return vars(error).get("cmd") if isinstance(error, subprocess.SubprocessError) else None


def _mask_command(error: BaseException) -> None:
    """Removes the arguments from a `subprocess` error's `cmd`, so that they do not appear in the error's message."""
    if command := _command_of(error):
        shown = without_arguments(command)
        vars(error)["cmd"] = shown
        error.args = tuple(shown if argument is command else argument for argument in error.args)


class KeyMask:
    """Masks the secrets in the environment, and the keys in the `request` of each of the given objects."""

    def __init__(self, sources: Iterable[Any]) -> None:
        self._replacements = dict.fromkeys(known_secrets(sources), "***")
        self._seen: dict[int, tuple[Any, Any]] = {}
        """Each container and its masked form by id. Containers may be shared or contain themselves."""

    def add_command(self, command: Any) -> None:
        """Also masks a command and its secrets, which its output and the messages of other errors can repeat."""
        found = {secret: "***" for secret in secrets_in(command) if len(secret) >= _ARGUMENT_LENGTH_MIN}
        found[str(command)] = str(without_arguments(command))
        found |= self._replacements
        self._replacements = {text: found[text] for text in sorted(found, key=len, reverse=True)}

    def apply(self, value: Any, depth: int = 0) -> Any:
        """Returns a masked copy of text or plain data, or the value itself if it contains no key."""
        if type(value) in (str, bytes):
            for secret, shown in self._replacements.items():
                if isinstance(value, str):
                    value = value.replace(secret, shown)
                else:
                    value = value.replace(secret.encode(errors="replace"), shown.encode(errors="replace"))
            return value
        if type(value) not in (dict, list, tuple) or depth > _DEPTH_MAX or not self._replacements:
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
