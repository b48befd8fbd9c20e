"""Runs the examples and black-box tests of the previous release, taken from git, on the installed version.

The tests run in a copy of the release that lacks its packages, and in a network namespace that has only loopback, because the
model clients and frameworks can call out by themselves. Options that are not listed here are passed to pytest.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import taskquorum
from tests.previous_release.selection import EXPECTED_TO_DIFFER, NOT_BLACK_BOX, RUN_OTHER_FILES, TESTS
from tests.support.checkout import ROOT
from tests.support.seaweedfs import isolated
from tests.support.skip import Skip
from tools.earlier_versions import PREVIOUS, extract

PACKAGE = Path(taskquorum.__file__).resolve().parent


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.previous_release", description=__doc__, allow_abbrev=False)
    parser.add_argument("--commit", default=PREVIOUS, help="the release whose tests are run (default: %(default)s)")
    parser.add_argument("--only", nargs="+", metavar="TEST", help="run these files or tests of the release instead of the list")
    parser.add_argument(
        "--skip-unchanged", action="store_true", help="leave out the files that `make test` runs in the same form"
    )
    parser.add_argument("--junitxml", type=Path, metavar="FILE", help="save pytest's report in this file")
    options, for_pytest = parser.parse_known_args()
    if options.junitxml is not None:
        for_pytest.append(f"--junitxml={options.junitxml.resolve()}")
    _check_installation()
    is_previous = options.commit == PREVIOUS
    if not is_previous:
        for_pytest.append("--continue-on-collection-errors")
    with tempfile.TemporaryDirectory(prefix="release-") as scratch:
        release = Path(scratch) / "files"
        extract(options.commit, release, ":!pysrc", ":!tests/golden")
        # `TESTS` and `EXPECTED_TO_DIFFER` describe the previous release. With an older `--commit`, run only the test files that
        # exist there, and expect all of them to pass.
        tests = options.only or [test for test in TESTS if is_previous or (release / test.partition("::")[0]).exists()]
        if options.skip_unchanged:
            tests = [test for test in tests if not is_unchanged(test, release)]
        if not tests:
            sys.exit("No test is left to run.")
        settings = {"package": str(PACKAGE), "expected_to_differ": EXPECTED_TO_DIFFER if is_previous else {}}
        (release / "conftest.json").write_text(json.dumps(settings | {"is_complete": options.only is None}))
        shutil.copy(Path(__file__).with_name("hooks.py"), release / "conftest.py")
        left_out = [f"--deselect={test}" for test in NOT_BLACK_BOX]
        try:
            command = isolated([sys.executable, "-m", "pytest", "-m", "not (long or external)", *left_out, *tests, *for_pytest])
        except Skip as reason:
            print(f"The tests of {options.commit} were skipped: {reason}")
            return 1 if "CI" in os.environ else 0
        # The tests of older releases expect help without colours, but do not turn them off.
        os.environ["_TYPER_FORCE_DISABLE_TERMINAL"] = "1"
        return subprocess.run(command, cwd=release, check=False, timeout=7_200).returncode


def is_unchanged(test: str, release: Path) -> bool:
    """Returns whether the test's file is identical in this checkout. Tests of pages and examples always count as changed."""
    if test.startswith(RUN_OTHER_FILES):
        return False
    file = Path(test.partition("::")[0])
    candidates = (ROOT / file.parent).rglob(file.name)  # The file may have moved into a folder for its topic.
    return any(current.read_bytes() == (release / file).read_bytes() for current in candidates)


def _check_installation() -> None:
    """Exits unless the imported package has the same source files as this checkout."""
    sources = ROOT / "pysrc" / "taskquorum"
    for source in sources.rglob("*.py"):
        installed = PACKAGE / source.relative_to(sources)
        if not installed.is_file() or installed.read_bytes() != source.read_bytes():
            sys.exit(f"{installed} differs from {source}, so another version would be tested. Run `make dev` or `make build`.")


if __name__ == "__main__":
    sys.exit(main())
