"""Tests the uses of notes that the type checker does not see."""

import re
from pathlib import Path

import taskquorum
from taskquorum.agent.replay.records import Notes, TaskNotes


def test_every_note_that_is_read_is_declared():
    source = "".join(file.read_text() for file in (Path(taskquorum.__file__).parent / "agent").rglob("*.py"))
    read = {*re.findall(r'"(\w+)" (?:not )?in [\w.\[\]]*notes\b', source), *re.findall(r'notes\.get\("(\w+)"', source)}
    assert len(read) > 30 and not read - {*Notes.__annotations__, *TaskNotes.__annotations__}
