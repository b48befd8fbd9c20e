"""The pytest hooks that `__main__.py` copies into the release's files, as their top-level conftest.py.

This module imports nothing from `tests`, because that name refers to the release's own package there.
"""

import json
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

import taskquorum
from taskquorum.testing import TaskEnvironment

SETTINGS = json.loads(Path(__file__).with_suffix(".json").read_text())
EXPECTED_TO_DIFFER: dict[str, str] = SETTINGS["expected_to_differ"]
DIFFERING_TIMEOUT_S = 15
"""The timeout of a test that is expected to fail. It is short because such a test may wait for a result that never comes."""

_reported: set[str] = set()
_skipped: set[str] = set()


def pytest_configure() -> None:
    imported = Path(taskquorum.__file__).resolve().parent
    if imported != Path(SETTINGS["package"]):
        raise pytest.UsageError(f"The tests imported {imported} instead of {SETTINGS['package']}. Check PYTHONPATH.")
    # Many tests count the runs of their function, so they take the changelog's upgrade step. The manual's pages run without it.
    TaskEnvironment.__init__.__kwdefaults__["check_replay"] = False


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        for pattern, reason in EXPECTED_TO_DIFFER.items():
            if fnmatchcase(item.nodeid, pattern):
                item.add_marker(pytest.mark.xfail(reason=reason, strict=True))
                item.add_marker(pytest.mark.timeout(DIFFERING_TIMEOUT_S), append=False)


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.skipped:
        _skipped.add(report.nodeid)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _reported.add(report.nodeid)
    if report.skipped and not hasattr(report, "wasxfail"):
        _skipped.add(report.nodeid)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Fails a run of the whole suite if a test was skipped, or if a test listed in `EXPECTED_TO_DIFFER` did not run."""
    config = session.config
    if hasattr(config, "workerinput") or not SETTINGS["is_complete"] or config.option.keyword or config.option.collectonly:
        return
    problems = [f"{test} was skipped. Install what it needs, or remove it from TESTS." for test in sorted(_skipped)]
    unused = [pattern for pattern in EXPECTED_TO_DIFFER if not any(fnmatchcase(test, pattern) for test in _reported)]
    problems += [f"{pattern} did not run. Remove it from EXPECTED_TO_DIFFER." for pattern in unused]
    if problems and session.exitstatus == pytest.ExitCode.OK:
        print("", *problems, sep="\n")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
