"""The placement kernels in machine code, kept in the cache by their sources, numba and Python."""

import runpy
import shutil
import sys
from importlib.metadata import version
from pathlib import Path

from build_backend.progress import Progress
from build_backend.toolchain import CACHE

_PACKAGE = "pysrc/taskquorum_server/scheduling/kernels"


def install(root: Path, progress: Progress) -> None:
    """Puts them beside their sources below `root`."""
    beside = root / _PACKAGE / "__pycache__"
    fingerprint = runpy.run_path(str(root / _PACKAGE / "prebuilt.py"))["fingerprint"]
    kept = CACHE / "kernels" / fingerprint(version("numba"))
    if not kept.exists():
        progress.say("kernels: compiling, minutes on one core whenever one has changed")
        environment = {"PYTHONDONTWRITEBYTECODE": "1", "NUMBA_CACHE_DIR": ""}
        progress.run("kernels", [sys.executable, "-m", "taskquorum_server.scheduling.warmup"], root / "pysrc", environment)
        partial = kept.with_name("partial")
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(beside, partial, ignore=shutil.ignore_patterns("*.pyc"))
        partial.rename(kept)
    shutil.copytree(kept, beside, dirs_exist_ok=True)
