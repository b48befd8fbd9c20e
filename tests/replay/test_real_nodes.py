"""Runs generated programs on three real nodes while agents and the leader are killed."""

from __future__ import annotations

import pytest

from tests.replay.real_nodes import run_on_real_nodes
from tests.replay.verdicts import FAULTS, RIGHT

pytestmark = pytest.mark.cluster


@pytest.mark.timeout(400)
@pytest.mark.slow
def test_no_program_goes_wrong_when_agents_and_the_leader_are_killed() -> None:
    verdicts, kills = run_on_real_nodes(range(24), kills=3)
    assert kills >= 2, "an agent and the leader were killed"
    assert not {seed: found for seed, found in verdicts.items() if found[0].kind in FAULTS}
    assert sum(verdict.kind == RIGHT for verdict, _ in verdicts.values()) > len(verdicts) / 2
