"""Tests when a node considers its leader unresponsive."""

from taskquorum_server.node.leader_liveness import LeaderLiveness


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


def test_silence_is_measured_from_the_first_request_without_a_response() -> None:
    clock = Clock()
    contact = LeaderLiveness(clock, 1.0)
    clock.now += 50
    assert not contact.is_silent, "no request has been sent yet"
    contact.on_request()
    clock.now += 0.5
    contact.on_request()
    clock.now += 0.49
    assert not contact.is_silent
    clock.now += 0.01
    assert contact.is_silent


def test_a_busy_cluster_is_not_silent() -> None:
    """Each request takes about 5 s, but some response arrives every 0.9 s."""
    clock = Clock()
    contact = LeaderLiveness(clock, 1.0)
    for _ in range(6):
        contact.on_request()
    for _ in range(5):
        clock.now += 0.9
        assert not contact.is_silent
        contact.on_answer(True)
    clock.now += 1.0
    assert contact.is_silent


def test_only_a_successful_response_ends_the_silence() -> None:
    clock = Clock()
    contact = LeaderLiveness(clock, 1.0)
    contact.on_request()
    contact.on_request()
    clock.now += 10
    contact.on_answer(False)
    assert contact.is_silent
    contact.on_answer(True)
    clock.now += 10
    assert not contact.is_silent
