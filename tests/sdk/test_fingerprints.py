"""Checks that fingerprints distinguish values that have the same JSON encoding."""

import math
from dataclasses import dataclass
from typing import Any

import numpy as np
import pytest

from taskquorum.agent.step_inputs.fingerprint import Inputs


@dataclass
class Score:
    best: Any


@pytest.mark.parametrize(
    "wrap", [lambda one: one, lambda one: {"a": [one]}, Score, lambda one: {one}, lambda one: np.array([one])]
)
def test_nan_infinity_and_none_have_different_fingerprints(wrap):
    values = (None, math.nan, math.inf, -math.inf)
    first, second = ([Inputs([wrap(value)]).fingerprint for value in values] for _ in range(2))
    assert first == second and len(set(first)) == len(values)
