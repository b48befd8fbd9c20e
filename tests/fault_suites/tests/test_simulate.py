"""Tests that a simulator campaign resumes where it stopped, and that the exit code covers only the new seeds."""

import json
import sys
from pathlib import Path

import pytest

from tests.fault_suites import results, simulate

BINARY = """#!/bin/sh
echo '{{"violations":{violations},"counts":{{}},"seconds":1.0}}'
"""


def run(folder: Path, monkeypatch: pytest.MonkeyPatch, violations: int, seeds: int) -> int:
    binary = folder / "sim"
    binary.write_text(BINARY.format(violations=violations))
    binary.chmod(0o755)
    monkeypatch.setattr(results, "CAMPAIGNS", folder / "campaigns.json")
    monkeypatch.setattr(sys, "argv", ["simulate", str(binary), "--seeds", str(seeds), "--out", str(folder)])
    return simulate.main()


def test_a_recorded_violation_does_not_fail_a_later_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(tmp_path, monkeypatch, violations=1, seeds=10) == 1
    assert run(tmp_path, monkeypatch, violations=0, seeds=20) == 0
    assert capsys.readouterr().out.endswith("10 seeds run, 0 violations\n")
    assert run(tmp_path, monkeypatch, violations=1, seeds=20) == 0, "all of them are on record"
    assert [json.loads(line)["seed"] for line in (tmp_path / "sim.jsonl").read_text().splitlines()] == [1, 11]
