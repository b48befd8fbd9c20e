"""Runs the Docker Compose commands in docs/operations/containers.md."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from .containers import BIND, TAG, remove_all

ROOT = Path(__file__).resolve().parents[2]
COMMANDS_S = 150
# Defines `docker-compose` on machines where Compose is installed only as a docker plugin.
COMPOSE = 'docker-compose() { docker compose "$@"; }\n'


def run_documented() -> int:
    """Runs the shell blocks as one script and returns its number of lines. Raises AssertionError if a command fails."""
    _, heading, text = (ROOT / "docs" / "operations" / "containers.md").read_text().partition("\n## Docker Compose\n")
    assert heading, "docs/operations/containers.md has no section for Docker Compose"
    blocks = re.findall(r"^```sh\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    script = "".join(blocks)
    prelude = "set -euxo pipefail\n" + ("" if shutil.which("docker-compose") else COMPOSE)
    environment = os.environ | {"BIND": BIND, "COMPOSE_PROJECT_NAME": TAG}
    with tempfile.TemporaryDirectory(prefix="taskquorum-docs-") as folder:
        Path(folder, "docker").symlink_to(ROOT / "docker")
        command = ["timeout", "--kill-after=5", str(COMMANDS_S), "bash", "-c", prelude + script]
        try:
            done = subprocess.run(
                command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=1_800
            )
        finally:
            remove_all()
    assert done.returncode == 0, f"docs/operations/containers.md: exit code {done.returncode}\n{done.stdout[-4000:]}"
    return len(script.splitlines())
