"""Computes weighted sums of 16-bit numbers that are packed two to an i32.

Each i32 holds a number with an even index in its lower half and the following number in its upper half. Both are signed.
"""

from typing import Final

import numpy as np

from taskquorum_server.scheduling.columns import I32, I64
from taskquorum_server.scheduling.kernels.jit import replaced_by

LANES: Final = 8
"""Number of 32-bit sums in one 256-bit vector."""
VECTORS: Final = 8
"""Number of vectors that are accumulated at once. They fill half of the vector registers."""
BLOCK: Final = LANES * VECTORS
"""Number of sums that one call of `weigh_block` computes."""


@replaced_by("taskquorum_server.scheduling.kernels.pair_intrinsic", "weigh_block")
def weigh_block(pairs: I32, weights: I32, rows: I64, count: int, start: int, sums: I32) -> None:
    """Writes Σ weights[i] · pairs[rows[i]] over i < `count` to `sums`, for the BLOCK columns that begin at `start`.

    `count` must be at least 1. The shapes are `pairs` i32[rows, columns], `weights` i32[count], `rows` i64[count] and `sums`
    i32[columns].
    """
    levels = pairs[rows[:count], start : start + BLOCK].view(np.int16).reshape(count, BLOCK, 2).astype(np.int32)
    factors = weights[:count].view(np.int16).reshape(count, 1, 2).astype(np.int32)
    sums[start : start + BLOCK] = (levels * factors).sum(axis=(0, 2), dtype=np.int32)
