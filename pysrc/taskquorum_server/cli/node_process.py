"""Sets up the process of a node, whichever parser has read the options of `taskquorum serve`."""

import gc
import os
from typing import Final

ENVIRONMENT: Final = {
    "OPENBLAS_NUM_THREADS": "1",
    "MIMALLOC_ALLOW_THP": "0",
    "OPENBLAS_MAIN_FREE": "1",
    "GOTOBLAS_MAIN_FREE": "1",
}
"""Environment defaults, which numpy and the Rust allocator read when they are loaded.

Without the first, numpy starts a busy thread per core. Without the second, the allocator uses huge pages where the kernel offers
them, which adds 20 to 30 MB to a node. numpy sets the others itself during its import unless they are set already. By then the
node has threads, and a `getenv` in one of them can crash while the environment changes.
"""


def prepare_process() -> None:
    """Sets this process up to run a node. Call it before importing the node's modules."""
    os.environ.update({name: value for name, value in ENVIRONMENT.items() if name not in os.environ})
    # Garbage collection during the imports would take a tenth of the start time and free nothing. `policy_thread` enables it
    # again.
    gc.disable()
