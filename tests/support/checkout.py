"""Identifies the commit of this checkout, for the reports of benchmarks and fault suites."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def describe_commit(*options: str, root: Path = ROOT) -> str | None:
    """Returns the output of `git describe --always` with these options.

    Returns None for a plain copy of the files, also if that copy lies inside another repository or git is not installed.
    """
    if not (root / ".git").exists() or shutil.which("git") is None:
        return None
    done = subprocess.run(
        ["git", "describe", "--always", *options], cwd=root, capture_output=True, text=True, check=False, timeout=120
    )
    return done.stdout.strip() or None
