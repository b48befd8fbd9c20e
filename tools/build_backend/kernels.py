"""Compiles the placement kernels, and caches them by the fingerprint of their sources and the platform."""

import runpy
import shutil
import sys
from pathlib import Path

from tools.build_backend.progress import Progress
from tools.build_backend.toolchain import CACHE

_PACKAGE = "pysrc/taskquorum_server/scheduling/kernels"


def install(root: Path, progress: Progress) -> None:
    """Installs the compiled kernels next to their sources below `root`, compiling them first if they are not cached."""
    prebuilt = runpy.run_path(str(root / _PACKAGE / "prebuilt.py"))
    beside, kept, stem = root / _PACKAGE / "__pycache__", CACHE / "kernels" / prebuilt["fingerprint"](), prebuilt["stem"]()
    if not any(kept.glob(f"{stem}.*")):
        progress.say("kernels: compiling. This takes a few minutes on one core, and is needed only after a kernel has changed.")
        environment = {"PYTHONDONTWRITEBYTECODE": "1", "NUMBA_CACHE_DIR": ""}
        progress.run("kernels", [sys.executable, "-m", "taskquorum_server.scheduling.warmup"], root / "pysrc", environment)
        _copy(stem, beside, kept)
    _copy(stem, kept, beside)


def _copy(stem: str, source: Path, target: Path) -> None:
    """Copies the files of the kernels. Each is replaced instead of overwritten, because a running node may have loaded it."""
    target.mkdir(parents=True, exist_ok=True)
    for path in sorted(source.glob(f"{stem}.*")):
        shutil.copy(path, target / "partial")
        (target / "partial").replace(target / path.name)
