"""Formats the traceback of a task function or a step so that it shows only the user's code and the libraries that it calls."""

from __future__ import annotations

import os
import traceback
from collections.abc import Iterable
from typing import Final

_PACKAGE: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
_OWN: Final = tuple(os.path.join(_PACKAGE, part, "") for part in ("agent", "client", "common", "integrations", "testing"))
_GLUE: Final = tuple(
    os.path.join(os.path.dirname(traceback.__file__), part)
    for part in (f"asyncio{os.sep}", f"concurrent{os.sep}", "contextlib.py", "threading.py")
)
"""The parts of the standard library through which the SDK calls a function or passes on its exception."""


def users_frames(frames: Iterable[traceback.FrameSummary]) -> list[traceback.FrameSummary]:
    """Removes the SDK's frames, and the frames of the standard library that only the SDK has called."""
    kept = []
    is_in_sdk = True
    for frame in frames:
        is_in_sdk = frame.filename.startswith(_OWN) or (is_in_sdk and frame.filename.startswith(_GLUE))
        if not is_in_sdk:
            kept.append(frame)
    return kept


def users_line(frames: Iterable[traceback.FrameSummary]) -> str | None:
    """Returns the file and line of the innermost frame that belongs to neither the SDK nor asyncio."""
    own = [frame for frame in frames if not frame.filename.startswith((*_OWN, *_GLUE))]
    return f"{own[-1].filename}:{own[-1].lineno}" if own else None


def traceback_of(error: BaseException) -> str:
    """Formats the traceback as Python does, but without the SDK's frames. Never raises.

    An exception that has not passed through the user's code keeps all its frames, because they are the only clue to its cause.
    """
    try:
        whole = traceback.TracebackException.from_exception(error, lookup_lines=False, compact=True)
        parts = [whole]
        for part in parts:
            parts += [one for one in (part.__cause__, part.__context__, *(part.exceptions or ())) if one is not None]
        stacks = [users_frames(part.stack) for part in parts]
        if any(stacks):
            for part, stack in zip(parts, stacks, strict=True):
                part.stack[:] = stack
        return "".join(whole.format())
    except Exception as broken:  # noqa: BLE001 — formatting runs code of the function's own classes.
        return f"{type(error).__name__} (formatting its traceback raised {type(broken).__name__})"
