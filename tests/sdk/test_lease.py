"""Tests the agent's lease tracking. Times are passed explicitly, so no clock is involved."""

from __future__ import annotations

from taskquorum.common.lease import REMEMBERED_MAX, Lease, LeaseState

A, B = ("a", 1), ("b", 1)


def test_the_lease_counts_from_when_the_heartbeat_was_sent() -> None:
    """A heartbeat sent at 6.5 s and answered at 9.3 s fences the agent at 9.5 s, not at 12.3 s."""
    lease = Lease()
    lease.grant(0.0, 4000)
    assert lease.take(A, 1.0)
    lease.renewed(2.0, 4000, [A], [A], 2.1)
    lease.renewed(4.0, 4000, [A], [A], 4.1)
    lease.renewed(6.5, 4000, [A], [A], 9.3)
    assert lease.state(A, 9.4) is LeaseState.HELD
    assert lease.state(A, 9.5) is LeaseState.SUSPENDED
    assert lease.remaining_s(9.5) == 0.0


def test_an_attempt_resumes_only_if_the_heartbeat_response_lists_it() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    lease.take(A, 0.0)
    lease.take(B, 0.0)
    assert lease.state(A, 3.0) is LeaseState.SUSPENDED
    assert lease.renewed(5.0, 4000, [A, B], [A], 5.1) == [B]
    assert lease.state(A, 5.2) is LeaseState.HELD
    assert lease.state(B, 5.2) is LeaseState.LOST


def test_a_late_heartbeat_response_resumes_no_attempt() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    lease.take(A, 0.0)
    lease.renewed(1.0, 4000, [A], [A], 4.5)
    assert lease.state(A, 4.5) is LeaseState.SUSPENDED


def test_a_heartbeat_response_does_not_affect_attempts_taken_after_it_was_sent() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    assert lease.take(A, 0.2)
    assert lease.renewed(0.1, 4000, [], [], 0.3) == []
    assert lease.state(A, 0.4) is LeaseState.HELD


def test_a_response_that_does_not_extend_the_lease_still_reports_lost_attempts() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    lease.take(A, 0.0)
    lease.take(B, 0.0)
    assert lease.renewed(1.0, 0, [A, B], [B], 1.1) == [A]
    assert lease.state(B, 2.9) is LeaseState.HELD
    assert lease.state(B, 3.0) is LeaseState.SUSPENDED


def test_duplicate_assignments_are_dropped_even_after_the_attempt_has_finished() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    assert lease.take(A, 0.0)
    assert not lease.take(A, 0.1)
    lease.finish(A)
    assert not lease.take(A, 0.2)
    assert lease.take(("a", 2), 0.3)


def test_a_lost_attempt_can_be_assigned_again() -> None:
    """A lagging server may omit the attempt from its response, and the next server may then assign it again."""
    lease = Lease()
    lease.grant(0.0, 4000)
    lease.take(A, 0.0)
    assert lease.renewed(0.5, 4000, [A], [], 0.6) == [A]
    assert lease.take(A, 0.7)
    lease.lose(A)
    assert lease.state(A, 0.8) is LeaseState.LOST
    assert lease.take(A, 0.9)


def test_the_number_of_remembered_attempts_is_bounded() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    for number in range(REMEMBERED_MAX + 1):
        lease.take((str(number), 1), 0.0)
        lease.finish((str(number), 1))
    assert lease.take(("0", 1), 0.0)
    assert not lease.take(("1", 1), 0.0)


def test_registering_again_loses_all_attempts() -> None:
    lease = Lease()
    lease.grant(0.0, 4000)
    lease.take(A, 0.0)
    lease.grant(1.0, 4000)
    assert lease.state(A, 1.0) is LeaseState.LOST
    assert not lease.take(A, 1.1)
