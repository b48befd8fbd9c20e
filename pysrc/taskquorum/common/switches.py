"""Reads an environment variable that turns something on or off."""

from __future__ import annotations

import os


def switch(given: bool | None, variable: str) -> bool:
    """Returns `given`, or the environment variable if it is None. Raises ValueError if the variable is not a boolean."""
    return optional_switch(given, variable) or False


def optional_switch(given: bool | None, variable: str) -> bool | None:
    """Works like `switch`, but returns None if neither `given` nor the variable is set."""
    if given is not None:
        return given
    value = os.environ.get(variable, "").strip().lower()
    if value not in ("", "0", "false", "no", "off", "1", "true", "yes", "on"):
        raise ValueError(f"{variable} must be 1 or 0, got {value!r}")
    return value in ("1", "true", "yes", "on") if value else None
