"""Runs a short version of rolling_upgrade.py, with a low rate and with leases long enough for a busy test machine."""

import pytest

from tests.compatibility.rolling_upgrade import VERSIONS, rolling_upgrade
from tests.compatibility.versions import with_nodes_of

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility, pytest.mark.timeout(300)]


@with_nodes_of(VERSIONS)
async def test_steps_that_run_during_the_restarts_are_paid_once(earlier: str) -> None:
    counts = await rolling_upgrade(earlier, rate=5, steps_between=10, is_small=True)
    assert (counts.failed, counts.lost) == (0, 0) and all(counts.steps_during_restarts), counts
    # The earlier SDK pays twice if an assignment takes 2 s to be claimed, which depends on the machine's load.
    assert "current" not in counts.wasted_by_agent, counts
