"""Compiles the placement kernels, and caches them by the fingerprint of their sources, the platform and the linker."""

import hashlib
import runpy
import shutil
import sys
from pathlib import Path

from tools.build_backend.progress import Progress
from tools.build_backend.toolchain import CACHE, identity

_PACKAGE = "pysrc/taskquorum_server/scheduling/kernels"


def install(root: Path, progress: Progress) -> None:
    """Installs the compiled kernels next to their sources below `root`, compiling them first if they are not cached."""
    prebuilt = runpy.run_path(str(root / _PACKAGE / "prebuilt.py"))
    # Include the C compiler in the cache key, because it links the kernels and so determines which glibc version they need.
    linker = hashlib.sha256(repr(identity("CC")).encode()).hexdigest()[:8]
    beside, stem = root / _PACKAGE / "__pycache__", prebuilt["stem"]()
    kept = CACHE / "kernels" / f"{prebuilt['fingerprint']()}-{linker}"
    if not any(kept.glob(f"{stem}.*")):
        for other_build in beside.glob(f"{stem}.*"):
            other_build.unlink()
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
