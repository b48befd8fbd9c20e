"""Runs the integration tests in a network namespace that has only loopback: `python -m tests.integrations [PYTEST OPTIONS]`.

The whole pytest process enters the namespace, because the agent's pooled threads would stay outside one that a test created.
"""

import subprocess
import sys

from tests.support.seaweedfs import isolated
from tests.support.skip import Skip

try:
    command = isolated([sys.executable, "-m", "pytest", "tests/integrations", "tests/manual/test_model_pages.py", *sys.argv[1:]])
except Skip as reason:
    print(f"The integration tests were skipped: {reason}")
else:
    sys.exit(subprocess.run(command, check=False, timeout=7_200).returncode)
