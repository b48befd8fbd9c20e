"""Kernels in machine code, by numba: where it looks for them and for which processors it compiles them."""

from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

import numba
from llvmlite.binding import get_host_cpu_features, get_process_triple
from numba import njit

from taskquorum_server.scheduling.kernels import readonly_cache
from taskquorum_server.scheduling.kernels.prebuilt import FEATURES, LEVEL

Kernel = TypeVar("Kernel", bound=Callable[..., Any])
_PLACES: Final = (
    "UserProvidedCacheLocator",
    "InTreeCacheLocator",
    "taskquorum_server.scheduling.kernels.readonly_cache.InstalledKernels",
    "UserWideCacheLocator",
)
"""Where numba looks for compiled kernels, and keeps those that it compiles: its own places, and one that it only reads."""

_settings = vars(numba.config)
if get_process_triple().startswith("x86_64") and _settings["CPU_NAME"] is None:
    _host = get_host_cpu_features()
    if all(_host.get(feature) for feature in FEATURES):
        _settings.update(CPU_NAME=LEVEL, CPU_FEATURES="")
if not _settings["CACHE_LOCATOR_CLASSES"]:
    _settings["CACHE_LOCATOR_CLASSES"] = ",".join(_PLACES)


def compiled(function: Kernel, **options: Any) -> Kernel:
    """Compiles nothing yet: numba does it, or reads what it has compiled before, when the kernel is called."""
    code = njit(cache=True, nogil=True, **options)(function)
    readonly_cache.disable_cache_writes(code)
    return cast(Kernel, code)
