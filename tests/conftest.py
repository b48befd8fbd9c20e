"""What all tests share."""

import os
from collections.abc import Generator

import pytest

# Fault suites name their ports: each worker has a range of its own, above that of suites that run beside the tests.
os.environ["TASKQUORUM_TRUST_PORTS"] = str(25_500 + 200 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """A report crosses between processes as UTF-8, and some tests log text that is none."""
    report = yield
    report.sections = [(name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections]
    return report
