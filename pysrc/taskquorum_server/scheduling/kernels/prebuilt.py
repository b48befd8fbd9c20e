"""Whether the wheel has brought the placement kernels for this machine, told without loading numba.

They are in machine code for one level of x86-64, so that any processor of the last ten years can use them.
"""

import pickle
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

LEVEL: Final = "x86-64-v3"
FEATURES: Final = ("avx2", "bmi", "bmi2", "f16c", "fma", "lzcnt", "movbe")
"""What that level means, in LLVM's words."""
_SAID_BY_LINUX: Final = {"bmi": "bmi1", "lzcnt": "abm"}


def available() -> bool:
    """Whether loading the kernels takes seconds; otherwise they are compiled, which takes minutes and much of the processor."""
    index = next(Path(__file__).parent.glob("__pycache__/*.nbi"), None)
    try:
        flags = Path("/proc/cpuinfo").read_text().partition("flags")[2].partition("\n")[0].split()
    except OSError:
        return False
    if index is None or any(_SAID_BY_LINUX.get(feature, feature) not in flags for feature in FEATURES):
        return False
    try:
        with index.open("rb") as file:
            # An index begins with the version that wrote it; the rest cannot be read without numba.
            return bool(pickle.load(file) == version("numba"))
    except PackageNotFoundError:  # Installed without its metadata, as in a slim image.
        return False
