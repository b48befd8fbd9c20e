"""Installs the earlier versions that the compatibility tests run against into build/earlier/<commit> (`make earlier`).

Each version is compiled once per machine from this repository's history, and its wheel is kept in the cache. The builds are only
for tests, so they are made cheaply: they share RocksDB and the compiled dependencies with the current version, leave our own
crates unoptimised, and contain no compiled placement kernels.

Such a build would flatter the current version in a benchmark. With `--baseline` (`make baseline`), the version that `bench.sdk`
compares with is therefore built as its users had it, optimised and with its own kernels, and installed into build/baseline.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from tools.build_backend import toolchain, wheel
from tools.build_backend.progress import Progress

COMMITS: Final = ("eb07f9e", "b6dcb7e", "a3fc37f")
INSTALLED: Final = toolchain.ROOT / "build" / "earlier"
BASELINE: Final = "b6dcb7e"
BASELINE_INSTALLED: Final = toolchain.ROOT / "build" / "baseline" / BASELINE
_WHEELS: Final = f"taskquorum-*-cp{sys.version_info.major}{sys.version_info.minor}-*.whl"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", action="store_true", help=f"build only {BASELINE}, optimised and with compiled kernels")
    optimised = parser.parse_args().baseline
    commits = (BASELINE,) if optimised else COMMITS
    progress = Progress()
    with toolchain.cache_lock(progress):
        if missing := [commit for commit in commits if _kept_wheel(commit, optimised) is None]:
            _compile(missing, optimised, progress)
    if optimised:
        _install_baseline(progress)
        return
    shutil.rmtree(INSTALLED, ignore_errors=True)
    for commit in COMMITS:
        _install(commit, optimised, INSTALLED / commit)


def _install(commit: str, optimised: bool, target: Path) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*pip, "--target", str(target), str(_kept_wheel(commit, optimised))], check=True)


def _install_baseline(progress: Progress) -> None:
    """Installs the baseline unless it is there, and compiles its kernels. Kernels that are already compiled are only loaded."""
    if not BASELINE_INSTALLED.is_dir():
        _install(BASELINE, True, BASELINE_INSTALLED)
    progress.say(f"compiling the kernels of {BASELINE}. The first time, this takes several minutes on one core.")
    environment = os.environ | {"PYTHONPATH": str(BASELINE_INSTALLED), "NUMBA_CACHE_DIR": ""}
    subprocess.run([sys.executable, "-m", "taskquorum_server.scheduling.warmup"], env=environment, check=True)


def _kept_folder(commit: str, optimised: bool) -> Path:
    return toolchain.CACHE / "releases" / (f"{commit}-optimised" if optimised else commit)


def _kept_wheel(commit: str, optimised: bool) -> Path | None:
    return next(_kept_folder(commit, optimised).glob(_WHEELS), None)


def _compile(commits: list[str], optimised: bool, progress: Progress) -> None:
    environment = wheel.cargo_environment() | wheel.MATURIN_ENVIRONMENT
    with tempfile.TemporaryDirectory(dir=toolchain.CACHE, prefix="earlier-") as folder:
        scratch = Path(folder)
        # Every version writes a library of the same name, so the builds must not use the current version's target directory.
        # They start from a copy of it, in which the dependencies are already compiled.
        target = scratch / "target"
        for commit in commits:
            source, kept = scratch / commit, _kept_folder(commit, optimised)
            _extract(commit, source)
            if not target.exists():
                shutil.copytree(environment["CARGO_TARGET_DIR"], target, symlinks=True)
            progress.say(f"compiling {commit}. Later runs reuse the result from {kept}")
            command = ["maturin", "build", "--release", "--locked", "--interpreter", environment["PYO3_PYTHON"]]
            command += ["--out", str(source / "dist"), *([] if optimised else wheel.without_optimisation(source))]
            progress.run(commit, command, source, environment | {"CARGO_TARGET_DIR": str(target)})
            (built,) = (source / "dist").glob("*.whl")
            kept.mkdir(parents=True, exist_ok=True)
            built.replace(kept / built.name)


def _extract(commit: str, source: Path) -> None:
    """Writes the commit's files with the current time, so that cargo does not mistake them for files it has already compiled."""
    command = ["git", "archive", commit]
    archive = subprocess.run(command, cwd=toolchain.ROOT, capture_output=True, check=False) if shutil.which("git") else None
    if archive is None or archive.returncode != 0:
        raise SystemExit(
            f"The compatibility tests compile the commit {commit}, which this checkout does not contain. Run them in a git "
            "clone with the full history; `git fetch --unshallow` completes a shallow clone."
        )
    source.mkdir()
    subprocess.run(["tar", "-xm", "-C", str(source)], input=archive.stdout, check=True)


if __name__ == "__main__":
    main()
