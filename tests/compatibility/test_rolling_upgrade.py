"""Runs a short version of rolling_upgrade.py, with a low rate and with leases long enough for a busy test machine."""

import pytest

from tests.compatibility.rolling_upgrade import rolling_upgrade

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility, pytest.mark.timeout(300)]


async def test_steps_that_run_during_the_restarts_are_paid_once() -> None:
    counts = await rolling_upgrade(rate=5, steps_between=10, is_small=True)
    assert counts.is_harmless, counts
