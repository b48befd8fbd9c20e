"""Checks that commands show text literally on a terminal, even if it contains markup or control characters."""

import re
import sys

import pytest

from taskquorum.cli import output
from taskquorum.cli.tasks import print_tasks


def test_text_in_brackets_and_control_characters_are_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    output.print_rows(("type", "status"), [["[red]x", "completed"], ["a\x1b[2Jb", None]])
    output.print_fields({"note": "[b]\x1b[2J"})
    shown = capsys.readouterr().out
    assert all(text in shown for text in ("type", "[red]x", r"a\x1b[2Jb", r"[b]\x1b[2J"))
    assert "\x1b[2J" not in shown


def test_row_ids_are_not_truncated_in_a_narrow_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Task ids share a prefix, so a narrow table shows their last eight characters, which commands accept as an id."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    task = {"id": "01a2a03d-ff87-70d3-9f63-50427d649c82", "task_type": "x" * 50, "status": "completed"}
    print_tasks([task], json=False)
    output.print_rows(("id", "text"), [[task["id"], "long " * 30]])
    shown = re.sub(r"\x1b\[[0-9;]*m", "", capsys.readouterr().out)
    assert all(f" {text} " in shown for text in ("7d649c82", task["id"], "completed"))
    assert max(map(len, shown.splitlines())) <= 80
