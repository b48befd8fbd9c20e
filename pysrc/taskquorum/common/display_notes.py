"""Lists the notes of steps and tasks that are meant for people.

All other notes are for replays. They include digests of a step's inputs, against which anyone can test a guess of a short secret.
A new note is therefore hidden until it is added here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

STEP_NOTES: Final = frozenset({
    "start_ms", "duration_ms", "waited_ms", "retries", "replaced",
    "model", "input_tokens", "output_tokens",
    "input", "input_cut", "input_key", "is_input",
})  # fmt: skip
"""`input_key` and `is_input` link a step to the row with its large input. The key is a hash of that row's masked content."""
TASK_NOTES: Final = frozenset({"raised_by", "mismatch"})

REDACTED: Final = "redacted"
"""The field that marks a page of steps from which a node has removed the data for replays."""
REPLAY_SCOPES: Final = ("submit", "work")
"""A token needs one of these scopes, or `admin`, to read the data for replays."""


def for_display[T](notes: Mapping[str, T], shown: frozenset[str]) -> dict[str, T]:
    """Returns the notes whose names are in `shown`, which is `STEP_NOTES` or `TASK_NOTES`."""
    return {name: value for name, value in notes.items() if name in shown}
