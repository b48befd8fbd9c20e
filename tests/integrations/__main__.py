"""Runs the integration tests in a network namespace that has only loopback: `python -m tests.integrations [PYTEST OPTIONS]`.

The whole pytest process enters the namespace, because the agent's pooled threads would stay outside one that a test created.
"""

import os
import subprocess
import sys

from tests.support.seaweedfs import isolated
from tests.support.skip import Skip

PATHS = "tests/integrations tests/manual/test_model_pages.py"
"""The tests that run unless the options name a file."""

try:
    command = isolated([sys.executable, "-m", "pytest", "-o", f"testpaths={PATHS}", *sys.argv[1:]])
except Skip as reason:
    print(f"The integration tests were skipped: {reason}")
    sys.exit(1 if os.environ.get("TASKQUORUM_TESTS_NEED_TOOLS") else 0)
else:
    sys.exit(subprocess.run(command, check=False, timeout=7_200).returncode)
