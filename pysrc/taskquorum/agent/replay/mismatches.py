"""Notes which step a replay error or warning is about, and how its input differs. Only people read the note.

It is one of the task's notes and never a row, because a row would count as progress by this agent's version.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from itertools import islice, takewhile, zip_longest
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Requests
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.step_inputs.recorded_inputs import RecordedInput
from taskquorum.common.json_values import printable

DIFFERENCES_MAX: Final = 20
NOTE_BYTES_MAX: Final = 3_000
CONTEXT_CHARACTERS: Final = 40
CHANGE_CHARACTERS_MAX: Final = 240
_ABSENT: Final = object()


class Mismatch(NamedTuple):
    """A record that the replay has not reached, or whose call has changed. `input` holds the call's new arguments."""

    code: str
    message: str
    entry: Entry
    input: RecordedInput | None

    def note(self, journal: Journal, epoch: int, recorded_input: Any) -> None:
        note: dict[str, Any] = {**self.entry.id.to_wire(), "code": self.code, "epoch": epoch}
        note["message"] = printable(self.message[:160], 1_000)  # This identifies the warning.
        if self.input is not None and recorded_input is not None:
            found = list(islice(_differences(recorded_input, orjson.loads(self.input.text), ""), DIFFERENCES_MAX + 1))
            note["differences"] = kept = found[:DIFFERENCES_MAX]
            while kept and len(orjson.dumps(note)) > NOTE_BYTES_MAX:
                kept.pop()
            note["has_more"] = len(kept) < len(found)
        journal.note(mismatch=note)

    async def note_large_input(self, journal: Journal, requests: Requests) -> None:
        """Fetches a large recorded input and adds its differences to the note. A replay keeps only small inputs in memory."""
        key = self.entry.notes.get("input_key")
        after = 0
        with contextlib.suppress(Exception):  # The task's outcome must not depend on the note.
            while self.input is not None and key in journal.history.input_rows and after is not None:
                page = await requests.request("GET", f"/tasks/{journal.hold.key[0]}/steps", None, {"after": str(after)})
                if row := next((row for row in page["items"] if row["key"] == key), None):
                    return self.note(journal, journal.hold.key[1], row["result"])
                after = page["next_after"]


def _differences(old: Any, new: Any, path: str) -> Iterator[list[str]]:
    """Yields the path of each changed value, the text before the change, its old and new text, and the text after it."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name in old | new:
            yield from _differences(old.get(name, _ABSENT), new.get(name, _ABSENT), f"{path}.{name}" if path else name)
    elif isinstance(old, list) and isinstance(new, list):
        for index, (one, other) in enumerate(zip_longest(old, new, fillvalue=_ABSENT)):
            yield from _differences(one, other, f"{path}[{index}]")
    elif old != new or type(old) is not type(new):
        words = [["(absent)"] if one is _ABSENT else re.findall(r"\w{1,30}|.", orjson.dumps(one).decode()) for one in (old, new)]
        head = _shared_start(words)
        tail = _shared_start([one[len(head) :][::-1] for one in words])[::-1]
        changes = [_cut("".join(one[len(head) : len(one) - len(tail)]), CHANGE_CHARACTERS_MAX) for one in words]
        before = _cut("".join(head)[::-1], CONTEXT_CHARACTERS)[::-1]
        yield [_cut(path, CHANGE_CHARACTERS_MAX), before, *changes, _cut("".join(tail), CONTEXT_CHARACTERS)]


def _shared_start(texts: list[list[str]]) -> list[str]:
    return [pair[0] for pair in takewhile(lambda pair: pair[0] == pair[1], zip(*texts, strict=False))]


def _cut(text: str, characters: int) -> str:
    return text if len(text) <= characters else text[:characters] + "…"
