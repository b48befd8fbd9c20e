"""Weighted sums of 16-bit numbers, two dimensions at a time.

What always holds: a pair is an i32 with the even dimension in its lower half and the odd one in its upper half, both signed.
"""

from typing import Final

import numpy as np

from taskquorum_server.scheduling.columns import I32, I64
from taskquorum_server.scheduling.kernels.jit import replaced_by

LANES: Final = 8
"""Sums in one vector of 256 bits."""
VECTORS: Final = 8
"""Vectors that fill half of the registers."""
BLOCK: Final = LANES * VECTORS
"""Sums of one call."""


@replaced_by("taskquorum_server.scheduling.kernels.pair_intrinsic", "weigh_block")
def weigh_block(pairs: I32, weights: I32, rows: I64, count: int, start: int, sums: I32) -> None:
    """Σ over `i` < `count` (at least 1) of weights[i] · pairs[rows[i]] for the BLOCK columns from `start`, into the same places
    of `sums`. `pairs` i32[rows, columns], `weights` i32[count], `rows` i64[count], `sums` i32[columns]."""
    levels = pairs[rows[:count], start : start + BLOCK].view(np.int16).reshape(count, BLOCK, 2).astype(np.int32)
    factors = weights[:count].view(np.int16).reshape(count, 1, 2).astype(np.int32)
    sums[start : start + BLOCK] = (levels * factors).sum(axis=(0, 2), dtype=np.int32)
