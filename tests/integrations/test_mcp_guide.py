"""Follows the first section of the MCP guide as printed, including `taskquorum dev` and both client configurations.

`tests/manual/test_model_pages.py` runs the rest of the page.
"""

import json
import subprocess
import sys

import pytest

from tests.support.checkout import ROOT
from tests.support.seaweedfs import isolated


@pytest.mark.cluster
@pytest.mark.timeout(400)
def test_the_first_steps_of_the_guide_run_a_task() -> None:
    """The guide uses fixed ports, so it gets a network namespace of its own."""
    command = isolated([sys.executable, "-m", "bench.mcp_figures", "guide"])
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=380, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["guide"]["passed"]
