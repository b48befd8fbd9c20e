"""Generates pseudo-random numbers that depend only on the arguments, so that a replay gets the same numbers."""

import numpy as np

from taskquorum_server.scheduling.kernels.jit import inlined


@inlined
def noise(turn: int, i: int) -> int:
    """Returns 31 pseudo-random bits using SplitMix64 (Steele, Lea and Flood, OOPSLA 2014)."""
    mixed = np.uint64(turn + 1) * np.uint64(0x9E3779B97F4A7C15) + np.uint64(i + 1) * np.uint64(0xD1B54A32D192ED03)
    mixed = (mixed ^ (mixed >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    mixed = (mixed ^ (mixed >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return int((mixed ^ (mixed >> np.uint64(31))) >> np.uint64(33))
