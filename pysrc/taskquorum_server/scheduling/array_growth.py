"""How the arrays of `columns` grow: by doubling, so that a row costs the same however many there are."""

from typing import Any

import numpy as np
from numpy.typing import NDArray


def grown(array: NDArray[Any], shape: tuple[int, ...], fill: int) -> NDArray[Any]:
    """A copy of `array` enlarged to at least `shape`, each short dimension doubled until it fits; `array` if it fits."""
    now = list(array.shape)
    for axis, wanted in enumerate(shape):
        while now[axis] < wanted:
            now[axis] = max(4, now[axis] * 2)
    if tuple(now) == array.shape:
        return array
    larger = np.full(now, fill, dtype=array.dtype)
    larger[tuple(slice(0, size) for size in array.shape)] = array
    return larger
