"""Tests how the programs that the workflows run handle a missing tool and a failed benchmark."""

import os
import subprocess
import sys

import pytest

from bench.trend import figures


@pytest.mark.parametrize(("needs_tools", "code"), [("", 0), ("1", 1)])
def test_skipped_integration_tests_fail_only_in_ci(tmp_path, pytestconfig, needs_tools, code):
    environment = os.environ | {"PATH": str(tmp_path), "TASKQUORUM_TESTS_NEED_TOOLS": needs_tools}
    command = [sys.executable, "-m", "tests.integrations", "--version"]
    done = subprocess.run(
        command, cwd=pytestconfig.rootpath, env=environment, capture_output=True, text=True, check=False, timeout=60
    )
    assert "skipped" in done.stdout and done.returncode == code


def test_a_load_test_without_requests_still_has_a_chart(tmp_path):
    (tmp_path / "load_stats.csv").write_text("Name,Requests/s,99%\nAggregated,0.0,N/A\n")
    assert figures(tmp_path, tmp_path) == {"Locust: requests per second": {"value": 0, "more_is_better": True}}
