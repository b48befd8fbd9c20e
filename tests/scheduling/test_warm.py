"""A node that serves compiles nothing any more: it would hold the GIL for seconds, whenever that kernel is first needed."""

import importlib
import os
import pkgutil
import subprocess
import sys
from pathlib import Path

from numba.core.dispatcher import Dispatcher

from taskquorum_server import scheduling
from taskquorum_server.scheduling.warmup import warm

BASELINES = {"group_kernels.shuffled"}
"""Only the benchmarks call these."""


def test_a_warm_node_has_every_kernel_in_machine_code() -> None:
    warm()
    modules = [
        importlib.import_module(found.name) for found in pkgutil.walk_packages(scheduling.__path__, f"{scheduling.__name__}.")
    ]
    kernels = {kernel for module in modules for kernel in vars(module).values() if isinstance(kernel, Dispatcher)}
    assert len(kernels) > 100
    names = {f"{kernel.py_func.__module__.rpartition('.')[2]}.{kernel.py_func.__name__}" for kernel in kernels}
    kept = {
        index.name.rpartition("-")[0]
        for place in {kernel._cache.cache_path for kernel in kernels}
        for index in Path(place).glob("*.nbi")
    }
    assert names - kept <= BASELINES


def test_kernels_are_read_where_they_cannot_be_written() -> None:
    """As in an image with a read-only root: numba's own places would all refuse."""
    program = "from taskquorum_server.scheduling.warmup import warm; warm()"
    places = {"NUMBA_CACHE_LOCATOR_CLASSES": "taskquorum_server.scheduling.kernels.readonly_cache.InstalledKernels"}
    done = subprocess.run([sys.executable, "-c", program], env=os.environ | places, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
