"""Runs the previous release's TypeScript tests against nodes of the installed version, with its own SDK and with this one.

The tests run in a network namespace that has only loopback. Options that are not listed here are passed to `node --test`.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.previous_release.selection import (
    TYPESCRIPT_EXPECTED_TO_DIFFER,
    TYPESCRIPT_ON_CURRENT_SDK,
    TYPESCRIPT_ON_RELEASED_SDK,
    TYPESCRIPT_TOO_SLOW,
)
from tests.support.checkout import ROOT
from tests.support.seaweedfs import isolated
from tests.support.skip import Skip
from tools.earlier_versions import PREVIOUS, extract

NODE_MODULES = ROOT / "typescript" / "node_modules"
FILES_AT_ONCE = 3
"""The tests mostly wait for timers and elections, so several files can share two cores."""
TIMEOUT_MS = 240_000


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.previous_release.typescript", description=__doc__, allow_abbrev=False)
    _, for_node = parser.parse_known_args()
    if shutil.which("node") is None or not NODE_MODULES.is_dir():
        sys.exit("These tests need Node.js and the SDK's npm packages. Run them with `make test-previous-typescript`.")
    for_node += [f"--test-skip-pattern={pattern}" for pattern in (*TYPESCRIPT_TOO_SLOW, *TYPESCRIPT_EXPECTED_TO_DIFFER)]
    try:
        command = isolated(["node", "--test", f"--test-concurrency={FILES_AT_ONCE}", f"--test-timeout={TIMEOUT_MS}", *for_node])
    except Skip as reason:
        print(f"The TypeScript tests of {PREVIOUS} were skipped: {reason}")
        return 1 if "CI" in os.environ else 0
    with tempfile.TemporaryDirectory(prefix="release-") as scratch:
        release = Path(scratch) / "files"
        extract(PREVIOUS, release, ":!pysrc", ":!tests/golden")
        files = _make_package(release, "current-sdk", ROOT / "typescript" / "src", TYPESCRIPT_ON_CURRENT_SDK)
        files += _make_package(release, "released-sdk", release / "typescript" / "src", TYPESCRIPT_ON_RELEASED_SDK)
        environment = os.environ | {"PYTHON": sys.executable}
        # The tests start dozens of nodes, and each would otherwise compile the Python sources again.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        return subprocess.run([*command, *files], cwd=release, env=environment, check=False, timeout=7_200).returncode


def _make_package(release: Path, name: str, sources: Path, tests: tuple[str, ...]) -> list[str]:
    """Combines the release's tests with the sources of an SDK, and returns the files to run.

    The package's name appears in the path of a failed test, where it shows which SDK was used.
    """
    package = release / name
    shutil.copytree(release / "typescript" / "test", package / "test")
    shutil.copytree(sources, package / "src")
    shutil.copy(sources.parent / "package.json", package)
    (package / "node_modules").symlink_to(NODE_MODULES)
    # Node.js ignores a missing file as long as it finds another, so the paths are resolved strictly.
    return [str((package / "test" / f"{test}.test.ts").resolve(strict=True)) for test in tests]


if __name__ == "__main__":
    sys.exit(main())
