"""Tests where `taskquorum demo` writes its report."""

from pathlib import Path

import pytest

from taskquorum_server.tools.demo import DemoOptions
from taskquorum_server.tools.demo.report import write_report


def test_only_a_named_file_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert write_report(DemoOptions().report, "first") == Path("report.html")
    assert write_report(DemoOptions().report, "second") == Path("report-2.html")
    assert Path("report.html").read_text() == "first"
    assert write_report(Path("report.html"), "third").read_text() == "third"
