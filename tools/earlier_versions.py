"""Installs the earlier versions that the compatibility tests run against into build/earlier/<commit> (`make earlier`).

Only the previous release is compiled. The older ones get only their Python SDK, which is copied from the git history and is
enough to write their journals.

The release is compiled once per machine, and its wheel is kept in the cache. The build is only for tests, so it is made cheaply:
it shares RocksDB and the compiled dependencies with the current version, leaves our own crates unoptimised, and contains no
compiled placement kernels.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from tools.build_backend import toolchain, wheel
from tools.build_backend.progress import Progress

COMMITS: Final = ("b6dcb7e", "a3fc37f", "72b1a2e", "9e414c9", "58dda50", "5f008ac")
"""The released versions that have steps, oldest first. The last three are the releases 0.6.0, 0.7.0 and 0.8.0."""
PREVIOUS: Final = COMMITS[-1]
INSTALLED: Final = toolchain.ROOT / "build" / "earlier"
_KEPT: Final = toolchain.CACHE / "releases" / PREVIOUS
_WHEELS: Final = f"taskquorum-*-cp{sys.version_info.major}{sys.version_info.minor}-*.whl"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only-sdks", action="store_true", help="do not compile the previous release")
    if not parser.parse_args().only_sdks:
        _install_previous()
    for commit in COMMITS:
        if not (INSTALLED / commit).is_dir():
            _install_sdk(commit)


def is_compiled(commit: str) -> bool:
    """Returns whether the installed copy of a version can run a node."""
    return any((INSTALLED / commit).glob("*/_native.*so"))


def extract(commit: str, folder: Path, *paths: str) -> None:
    """Writes the files of a commit into a new folder. `paths` are git pathspecs that select the files.

    The files get the current time, so that cargo does not mistake them for files it has already compiled.
    """
    command = ["git", "archive", commit, "--", *paths]
    archive = subprocess.run(command, cwd=toolchain.ROOT, capture_output=True, check=False) if shutil.which("git") else None
    if archive is None or archive.returncode != 0:
        raise SystemExit(
            f"The compatibility tests need the commit {commit}, which this checkout does not contain. Run them in a git "
            "clone with the full history; `git fetch --unshallow` completes a shallow clone."
        )
    folder.mkdir()
    subprocess.run(["tar", "-xm", "-C", str(folder)], input=archive.stdout, check=True)


def _install_sdk(commit: str) -> None:
    INSTALLED.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=INSTALLED) as scratch:
        source = Path(scratch) / commit
        extract(commit, source, "pysrc/taskquorum")
        (source / "pysrc").replace(INSTALLED / commit)


def _install_previous() -> None:
    if _kept_wheel() is None:
        progress = Progress()
        with toolchain.cache_lock(progress):
            if _kept_wheel() is None:  # Another checkout may have compiled it while this one was waiting.
                _compile_previous(progress)
    shutil.rmtree(INSTALLED / PREVIOUS, ignore_errors=True)
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*pip, "--target", str(INSTALLED / PREVIOUS), str(_kept_wheel())], check=True)


def _kept_wheel() -> Path | None:
    return next(_KEPT.glob(_WHEELS), None)


def _compile_previous(progress: Progress) -> None:
    environment = wheel.cargo_environment() | wheel.MATURIN_ENVIRONMENT
    with tempfile.TemporaryDirectory(dir=toolchain.CACHE, prefix="earlier-") as scratch:
        source = Path(scratch) / PREVIOUS
        extract(PREVIOUS, source)
        # Both versions write a library of the same name, so this build must not use the current version's target directory. It
        # starts from a copy of it, in which the dependencies are already compiled.
        target = Path(scratch) / "target"
        shutil.copytree(environment["CARGO_TARGET_DIR"], target, symlinks=True)
        progress.say(f"compiling {PREVIOUS}. Later runs reuse the result from {_KEPT}")
        command = ["maturin", "build", "--release", "--locked", "--interpreter", environment["PYO3_PYTHON"]]
        command += ["--out", str(source / "dist"), *wheel.without_optimisation(source), *wheel.platform_options()]
        progress.run(PREVIOUS, command, source, environment | {"CARGO_TARGET_DIR": str(target)})
        (built,) = (source / "dist").glob("*.whl")
        _KEPT.mkdir(parents=True, exist_ok=True)
        built.replace(_KEPT / built.name)


if __name__ == "__main__":
    main()
