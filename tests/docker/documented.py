"""The commands of docs/deploy.md for Docker Compose. Those before them run in tests/cluster/test_documents.py."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from .containers import BIND, TAG, remove_all

ROOT = Path(__file__).resolve().parents[2]
COMMANDS_S = 150
# Where Compose is a plugin of docker alone.
COMPOSE = 'docker-compose() { docker compose "$@"; }\n'


def run_documented() -> int:
    """Runs the shell blocks as one script; how many lines. Raises AssertionError with what was printed if one fails."""
    _, heading, text = (ROOT / "docs" / "deploy.md").read_text().partition("\n## Docker Compose\n")
    assert heading, "docs/deploy.md has no section for Docker Compose"
    blocks = re.findall(r"^```sh\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    script = "".join(blocks)
    prelude = "set -euxo pipefail\n" + ("" if shutil.which("docker-compose") else COMPOSE)
    environment = os.environ | {"BIND": BIND, "COMPOSE_PROJECT_NAME": TAG}
    with tempfile.TemporaryDirectory(prefix="taskquorum-docs-") as folder:
        Path(folder, "docker").symlink_to(ROOT / "docker")
        command = ["timeout", "--kill-after=5", str(COMMANDS_S), "bash", "-c", prelude + script]
        try:
            done = subprocess.run(
                command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
            )
        finally:
            remove_all()
    assert done.returncode == 0, f"docs/deploy.md: exit code {done.returncode}\n{done.stdout[-4000:]}"
    return len(script.splitlines())
