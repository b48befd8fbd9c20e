"""Grows the arrays of `columns` by doubling, so that adding a row takes amortised constant time."""

from typing import Any

import numpy as np
from numpy.typing import NDArray


def grown(array: NDArray[Any], shape: tuple[int, ...], fill: int) -> NDArray[Any]:
    """Returns `array` if it covers `shape`, and otherwise a copy with each short dimension doubled until it fits."""
    now = list(array.shape)
    for axis, wanted in enumerate(shape):
        now[axis] = doubled(now[axis], wanted)
    if tuple(now) == array.shape:
        return array
    larger = np.full(now, fill, dtype=array.dtype)
    larger[tuple(slice(0, size) for size in array.shape)] = array
    return larger


def rows_for(indexes: NDArray[Any]) -> int:
    """Returns the number of rows that an array needs to have a row for each of the indexes."""
    # `argmax` has much less overhead than `max`, which goes through NumPy's machinery for reductions.
    return int(indexes[indexes.argmax()]) + 1 if indexes.size else 0


def doubled(size: int, wanted: int) -> int:
    """Returns `size`, doubled as often as needed to reach `wanted`."""
    while size < wanted:
        size = max(4, size * 2)
    return size
