"""Tests that the suite runner counts runs, resumes after an interruption, and distinguishes violations from errors."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.fault_suites import cli, report, results, suites
from tests.fault_suites.runner import ERRORS_MAX, run
from tests.fault_suites.suite import Counts, RunOne, Skip, Suite, Violation


def suite_of(run_one: RunOne) -> Suite:
    return Suite(name="planted", title="planted", full=10, cut=1, run_one=run_one)


def test_an_interrupted_campaign_resumes(tmp_path: Path) -> None:
    ran: list[int] = []

    def run_one(seed: int, workdir: Path) -> Counts:
        if seed == 4 and 4 not in ran:
            ran.append(seed)
            raise KeyboardInterrupt
        ran.append(seed)
        return {"acknowledged": 10}

    with pytest.raises(KeyboardInterrupt):
        run(suite_of(run_one), 6, out=tmp_path)
    with (tmp_path / "planted.jsonl").open("a") as file:
        file.write('{"suite": "planted", "se')  # An incomplete line, as a power loss would leave.
    totals = run(suite_of(run_one), 6, out=tmp_path)
    assert ran == [1, 2, 3, 4, 4, 5, 6]
    assert totals.runs == 3
    assert totals.counts == {"acknowledged": 30}


def test_a_violation_is_counted_and_its_files_are_kept(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    kept: list[Path] = []

    def run_one(seed: int, workdir: Path) -> Counts:
        (workdir / "log").write_text("what happened")
        if seed == 2:
            kept.append(workdir)
            raise Violation("one write is lost")
        return {}

    totals = run(suite_of(run_one), 3, out=tmp_path)
    assert (totals.runs, totals.violations, totals.errors) == (3, 1, 0)
    assert (kept[0] / "log").read_text() == "what happened"
    assert "python -m tests.fault_suites run planted --first 2 --count 1 --again" in capsys.readouterr().out
    assert [line["result"] for line in results.lines(tmp_path, "planted")] == ["ok", "violation", "ok"]


def test_an_error_of_the_suite_does_not_count_as_a_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def run_one(seed: int, workdir: Path) -> Counts:
        raise OSError("no port is free")

    totals = run(suite_of(run_one), 10, out=tmp_path)
    assert (totals.runs, totals.violations, totals.errors) == (0, 0, ERRORS_MAX)
    assert results.done(tmp_path, "planted") == set()
    again = "  again: python -m tests.fault_suites run planted --first 2 --count 1 --again"
    assert f"planted: ERROR with seed 2: OSError: no port is free\n{again}\n" in capsys.readouterr().out


def test_a_shared_session_is_opened_again_after_a_violation(tmp_path: Path) -> None:
    opened = 0

    @contextmanager
    def session(directory: Path) -> Iterator[RunOne]:
        nonlocal opened
        opened += 1
        broken = opened == 1

        def run_one(seed: int, workdir: Path) -> Counts:
            if broken and seed == 2:
                raise Violation("this cluster is spoilt")
            return {"runs": 1}

        yield run_one

    totals = run(Suite("planted", "planted", 5, 1, session=session), 5, out=tmp_path)
    assert (opened, totals.runs, totals.violations) == (2, 5, 1)


def test_campaigns_add_up_and_the_table_shows_the_newest_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "CAMPAIGNS", tmp_path / "campaigns.json")
    monkeypatch.setattr(report, "rows", lambda: [report.Row("planted", "a bug"), report.Row("other", "not run")])
    for first in (1, 3):
        for seed in (first, first + 1):
            line = {
                "suite": "planted",
                "seed": seed,
                "result": "ok",
                "counts": {"lost": 0, "acknowledged": 5, "shape": "ring", "gap_s_max": seed},
            }
            line |= {"seconds": 1.0, "commit": "abc", "machine": "a box", "at": "2026-01-02T03:04:05Z"}
            results.append(tmp_path, "planted", line)
        results.merge(tmp_path, "planted")
    (campaign,) = json.loads((tmp_path / "campaigns.json").read_text())
    assert (campaign["runs"], campaign["ranges"], campaign["counts"]) == (
        4,
        [[1, 4]],
        {"lost": 0, "acknowledged": 20, "gap_s_max": 4},
    )
    older = campaign | {"commit": "old", "violations": 3, "to": "2025-01-02T03:04:05Z"}
    shown = report.table([campaign, older])
    assert "| `planted` | a bug | 4 | 0 | 20 acknowledged writes, 0 lost, longest gap in acknowledgements 4 s |\n" in shown
    assert "`other`" not in shown


def test_a_record_names_the_build_that_ran(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the checkout changes after the build, results must name the installed build's commit."""
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    (tmp_path / ".built-from").write_text("0123abcde+\n")
    assert results.commit() == "0123abcde+"


@pytest.mark.parametrize(("name", "in_ci", "code"), [("planted", "", 0), ("planted", "1", cli.EXIT_ERROR), ("docker", "1", 0)])
def test_a_skipped_suite_fails_in_ci(monkeypatch, name, in_ci, code):
    def skip(seed, workdir):
        raise Skip("a tool is missing")

    monkeypatch.setenv("TASKQUORUM_TESTS_NEED_TOOLS", in_ci)
    monkeypatch.setattr(suites, "load", lambda name: Suite(name=name, title=name, full=1, cut=1, run_one=skip))
    monkeypatch.setattr("sys.argv", ["fault_suites", "run", "--cut", name])
    assert cli.main() == code
