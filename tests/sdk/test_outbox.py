"""Tests how the outbox batches progress and results into reports, without a clock, an event loop or a server."""

from __future__ import annotations

from taskquorum.agent.attempt.outbox import Batch, Outbox, OutboxItem
from taskquorum.agent.attempt.progress import Progress
from taskquorum.common.lease import Lease


class Scene:
    """The outbox of an agent whose lease is valid from 0 to 3 s."""

    def __init__(self) -> None:
        self.lease = Lease()
        self.lease.grant(0.0, 4000)
        self.outbox = Outbox(self.lease)

    def begin(self, name: str, *behind: OutboxItem) -> OutboxItem:
        assert self.lease.take((name, 1), 0.0)
        return self.outbox.open((name, 1), Progress(lambda: None), behind)

    def end(self, entry: OutboxItem, size: int = 1) -> None:
        self.outbox.end(entry, {"status": "completed"}, size)

    def take(self, now: float = 1.0) -> Batch:
        return self.outbox.take(now)[0]


def test_an_attempt_has_at_most_one_report_in_flight() -> None:
    """An attempt logs again and finishes while its first report is in flight. Both are sent once that report is accepted."""
    scene = Scene()
    a = scene.begin("a")
    a.progress.log("one")
    scene.outbox.mark_ready(a)
    first = scene.take()
    a.progress.log("two")
    scene.end(a)
    assert not scene.take()
    a.report = None  # The server accepted the first report.
    scene.outbox.complete(first)
    second = scene.take()
    assert [report.sequence for _, report in second.reports] == [2]
    assert second.results == [a]


def test_an_unanswered_report_is_resent_unchanged_before_later_reports() -> None:
    scene = Scene()
    a, b = scene.begin("a"), scene.begin("b")
    a.progress.log("one")
    scene.outbox.mark_ready(a)
    lost = scene.take()
    a.progress.log("two")
    scene.end(a)
    scene.end(b)
    scene.outbox.requeue(lost)
    again = scene.take()
    assert again.entries == [a, b]
    [(_, report)] = again.reports
    assert [line["text"] for line in report.log] == ["one"]
    assert again.results == [b], "the result of a must wait until its second log line is sent"


def test_a_rejected_batch_is_resent_one_attempt_at_a_time() -> None:
    scene = Scene()
    entries = [scene.begin(name) for name in "abc"]
    for entry in entries:
        scene.end(entry)
    scene.outbox.requeue(scene.take(), separately=True)
    assert [scene.take().results for _ in entries] == [[entry] for entry in entries]


def test_a_result_is_not_sent_before_the_result_that_freed_its_slot() -> None:
    """The two results can share a batch, in order. If the earlier result is already in flight, the later one waits."""
    scene = Scene()
    a = scene.begin("a")
    scene.end(a)
    b = scene.begin("b", a)
    scene.end(b)
    assert scene.take().results == [a, b]
    c = scene.begin("c", b)
    scene.end(c)
    assert not scene.take()
    scene.outbox.drop(b)
    assert scene.take().results == [c]


def test_a_reassigned_attempt_continues_its_report_sequence() -> None:
    """The cluster ignores a report whose sequence number is not higher than the attempt's previous one."""
    scene = Scene()
    a = scene.begin("a")
    a.progress.log("one")
    scene.outbox.mark_ready(a)
    scene.take()
    scene.outbox.drop(a)
    scene.lease.lose(a.key)
    again = scene.begin("a")
    again.progress.log("two")
    scene.outbox.mark_ready(again)
    assert [report.sequence for _, report in scene.take().reports] == [2]


def test_nothing_is_sent_while_the_lease_has_expired_and_lost_results_are_dropped() -> None:
    scene = Scene()
    a, b = scene.begin("a"), scene.begin("b")
    scene.end(a)
    scene.end(b)
    assert not scene.take(3.0)
    scene.lease.renewed(3.5, 4000, [a.key, b.key], [a.key], 3.6)
    batch, lost = scene.outbox.take(3.7)
    assert (batch.results, lost) == ([a], [b])


def test_a_batch_has_a_size_limit_but_always_holds_at_least_one_result() -> None:
    scene = Scene()
    entries = [scene.begin(str(number)) for number in range(3)]
    for entry, size in zip(entries, (5 << 20, 3 << 20, 3 << 20), strict=True):
        scene.end(entry, size)
    assert [scene.take().results for _ in entries] == [[entry] for entry in entries]
