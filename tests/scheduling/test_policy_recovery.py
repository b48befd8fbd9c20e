"""Tests that after repeated policy failures, only the tenants that cause them stay excluded from scheduling."""

import pytest

from taskquorum_server.scheduling.recovery import CALM_S, RETRY_S_MAX, Recovery

TENANTS = {f"tenant-{number:02}" for number in range(64)}


def run(recovery: Recovery, faulty: set[str], from_s: float, until_s: float) -> list[set[str]]:
    """Simulates one policy iteration every 0.1 s, and returns the tenants that were scheduled in each successful iteration."""
    now_s, turns = from_s, []
    while now_s < until_s:
        inside = TENANTS.difference(recovery.left_out)
        if inside & faulty:
            now_s += recovery.on_failure(inside, now_s)
        else:
            turns.append(inside)
            recovery.on_turn(True, now_s)
            now_s += 0.1
    return turns


@pytest.mark.parametrize("faulty", [{"tenant-00"}, {"tenant-63"}, {"tenant-07", "tenant-40"}])
def test_faulty_tenants_are_excluded_and_later_readmitted(faulty: set[str]) -> None:
    recovery = Recovery()
    run(recovery, faulty, 0, 30)
    later = run(recovery, faulty, 30, 400)
    assert len(later) > 3_600 and all(inside == TENANTS - faulty for inside in later) and not recovery.is_hopeless
    assert run(recovery, set(), 400, 405 + RETRY_S_MAX)[-1] == TENANTS


def test_rare_failures_exclude_no_tenant() -> None:
    recovery = Recovery()
    for number in range(10):
        recovery.on_failure(TENANTS, number * (CALM_S + 1))
    assert recovery.left_out == [] and not recovery.is_hopeless


def test_failures_that_no_tenant_causes_back_off_and_become_unrecoverable() -> None:
    recovery = Recovery()
    pauses = [recovery.on_failure((), number) for number in range(10)]
    assert pauses == sorted(pauses) and (pauses[0], pauses[-1]) == (0.05, 5.0) and recovery.is_hopeless
