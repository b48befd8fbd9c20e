"""Compiled kernels where this process may not write: in a package that root installed, or an image with a read-only root.

numba reads compiled functions only from where it could also write them. So such a node would compile for minutes what lies
beside the sources, or not start at all if it has no home either.
"""

import pickle
from functools import cache
from pathlib import Path
from typing import Any

import numba
from numba.core.caching import InTreeCacheLocator
from numba.core.registry import cpu_target

from taskquorum_server.scheduling.kernels import prebuilt


class InstalledKernels(InTreeCacheLocator):
    """The kernels beside their sources, if they are for this machine: nothing can be added to them."""

    def ensure_cache_path(self) -> None:
        """Raises OSError where numba should look elsewhere."""
        if not _will_do(self._cache_path):
            raise FileNotFoundError(self._cache_path)


def disable_cache_writes(kernel: Any) -> None:
    """Has numba keep in memory alone what it compiles of this kernel after all, if its place is only read."""
    kept = getattr(kernel, "_cache", None)
    if kept is not None and isinstance(kept._impl.locator, InstalledKernels):
        kept.save_overload = lambda signature, compiled: None


@cache
def _will_do(directory: str) -> bool:
    """Whether the kernels there were compiled by this numba for this processor. They come together: one tells for all."""
    index = next(Path(directory).glob("*.nbi"), None)
    if index is None or not prebuilt.is_finished(Path(directory), numba.__version__):
        return False
    with index.open("rb") as file:
        if pickle.load(file) != numba.__version__:
            return False
        compiled: dict[tuple[Any, ...], str] = pickle.loads(file.read())[1]
    target = cpu_target.target_context.codegen().magic_tuple()
    return any(target in key for key in compiled)
