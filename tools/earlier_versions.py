"""Installs the earlier versions that the compatibility tests run against into build/earlier/<commit> (`make earlier`).

By default, only the previous version is compiled. The older versions get only their Python SDK, which is copied from the git
history and is enough to run their agents.

A version is compiled once per machine, and its wheel is kept in the cache. The builds are only for tests, so they are made
cheaply: they share RocksDB and the compiled dependencies with the current version, leave our own crates unoptimised, and contain
no compiled placement kernels.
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

COMMITS: Final = ("eb07f9e", "b6dcb7e", "a3fc37f", "72b1a2e", "9e414c9", "58dda50")
"""The released versions, oldest first. 9e414c9 is release 0.6.0, and 58dda50 is release 0.7.0."""
PREVIOUS: Final = COMMITS[-1]
INSTALLED: Final = toolchain.ROOT / "build" / "earlier"
_COMPILED: Final[dict[str, tuple[str, ...]]] = {"none": (), "previous": (PREVIOUS,), "all": COMMITS}
_WHEELS: Final = f"taskquorum-*-cp{sys.version_info.major}{sys.version_info.minor}-*.whl"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--compile", choices=_COMPILED, default="previous", help="the versions to compile (default: previous)")
    options = parser.parse_args()
    progress = Progress()
    compiled = _COMPILED[options.compile]
    _compile_missing(compiled, progress)
    for commit in COMMITS:
        if commit in compiled:
            shutil.rmtree(INSTALLED / commit, ignore_errors=True)
            _install(commit, INSTALLED / commit)
        elif not (INSTALLED / commit).is_dir():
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


def _install(commit: str, target: Path) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*pip, "--target", str(target), str(_kept_wheel(commit))], check=True)


def _kept_folder(commit: str) -> Path:
    return toolchain.CACHE / "releases" / commit


def _kept_wheel(commit: str) -> Path | None:
    return next(_kept_folder(commit).glob(_WHEELS), None)


def _compile_missing(commits: tuple[str, ...], progress: Progress) -> None:
    def missing() -> list[str]:
        return [commit for commit in commits if _kept_wheel(commit) is None]

    if missing():
        # Call `missing` again under the lock, because another checkout may have compiled some versions while this one was
        # waiting.
        with toolchain.cache_lock(progress):
            _compile(missing(), progress)


def _compile(commits: list[str], progress: Progress) -> None:
    environment = wheel.cargo_environment() | wheel.MATURIN_ENVIRONMENT
    with tempfile.TemporaryDirectory(dir=toolchain.CACHE, prefix="earlier-") as folder:
        scratch = Path(folder)
        # Every version writes a library of the same name, so the builds must not use the current version's target directory.
        # They start from a copy of it, in which the dependencies are already compiled.
        target = scratch / "target"
        for commit in commits:
            source, kept = scratch / commit, _kept_folder(commit)
            extract(commit, source)
            if not target.exists():
                shutil.copytree(environment["CARGO_TARGET_DIR"], target, symlinks=True)
            progress.say(f"compiling {commit}. Later runs reuse the result from {kept}")
            command = ["maturin", "build", "--release", "--locked", "--interpreter", environment["PYO3_PYTHON"]]
            command += ["--out", str(source / "dist"), *wheel.without_optimisation(source)]
            progress.run(commit, command, source, environment | {"CARGO_TARGET_DIR": str(target)})
            (built,) = (source / "dist").glob("*.whl")
            kept.mkdir(parents=True, exist_ok=True)
            built.replace(kept / built.name)


if __name__ == "__main__":
    main()
