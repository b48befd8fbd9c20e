"""Tests that jobs with default settings lose no update, and that nodes stay within their memory, under random faults."""

import pytest

from tests.fault_suites.lossy import binary
from tests.mixed.run import run_seed
from tests.support.skip import Skip

pytestmark = pytest.mark.cluster


@pytest.mark.timeout(400)
@pytest.mark.slow
def test_mixed_jobs_outlast_random_faults():
    try:
        binary()
    except Skip as skip:
        pytest.skip(str(skip))
    outcome = run_seed(1, seconds=20)
    print(outcome.summary())
    assert not outcome.violations, outcome.report()
