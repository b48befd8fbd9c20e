"""Notes a digest of what a step was asked, for steps that a replay matches by something else.

Only `taskquorum rerun` reads the note. It is stored, so changes to this file must not change the digests of existing requests.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from taskquorum.agent.step_inputs.fingerprint import Inputs

F = TypeVar("F", bound=Callable[..., Any])

UNKNOWN: Final = "?"
"""Takes the place of the digest of a request that could not be read."""


@dataclass(frozen=True, slots=True)
class Noted:
    """A value for `match=` that notes a digest of what `request` returns, and leaves the replay to `match`."""

    request: Callable[[], Any]
    match: Any = None

    def digest(self) -> str:
        try:
            return _Request(self.request()).fingerprint
        except Exception:  # noqa: BLE001 — the task does not depend on the note, whatever a foreign object raises.
            return UNKNOWN


def noted(*request: Any) -> Noted:
    """Works like `match=None`, and notes a digest of these values."""
    return Noted(lambda: request)


def bookkeeping(function: F) -> F:
    """Marks a step's function as the SDK's own. It touches nothing outside the task, so a rerun may call it."""
    vars(function)["is_bookkeeping"] = True
    return function


def is_bookkeeping(function: object) -> bool:
    return getattr(function, "is_bookkeeping", None) is True


class _Request(Inputs):
    __slots__ = ()

    def _plain(self, value: Any) -> Any:
        if isinstance(value, type) and hasattr(value, "model_json_schema"):
            return value.model_json_schema()
        return super()._plain(value)
