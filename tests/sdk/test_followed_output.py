"""Tests how `logs --follow` prints a task's output."""

import sys

import pytest

from taskquorum.cli.task_output import print_output
from taskquorum.client.output import OutputChunk

CHUNKS = [
    OutputChunk(1, "", 2_048),
    OutputChunk(1, "a\x1b[2J"),
    OutputChunk(1, "", None),
    OutputChunk(2, "b"),
    OutputChunk(2, "c"),
]


@pytest.mark.parametrize(("on_terminal", "printed"), [(True, "a\\x1b[2J\nbc\n"), (False, "a\x1b[2J\nbc")])
def test_gaps_and_new_attempts_are_noted_on_stderr_and_a_terminal_gets_escaped_text(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, on_terminal: bool, printed: str
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: on_terminal)
    print_output(CHUNKS, json=False)
    remarks = "[attempt 1: 2,048 bytes dropped]\n[attempt 1: output may be missing here]\n[attempt 2]\n"
    assert capsys.readouterr() == (printed, remarks)
