"""What goes into which report: scenarios without a clock, a loop or a server."""

from __future__ import annotations

from taskquorum.agent.journal import Journal
from taskquorum.agent.outbox import Batch, Entry, Outbox
from taskquorum.common.lease import Lease


class Scene:
    """An agent whose lease holds from 0 to 3 s."""

    def __init__(self) -> None:
        self.lease = Lease()
        self.lease.grant(0.0, 4000)
        self.outbox = Outbox(self.lease)

    def begin(self, name: str, *behind: Entry) -> Entry:
        assert self.lease.take((name, 1), 0.0)
        return self.outbox.open((name, 1), Journal(lambda: None), behind)

    def end(self, entry: Entry, size: int = 1) -> None:
        self.outbox.end(entry, {"status": "completed"}, size)

    def take(self, now: float = 1.0) -> Batch:
        return self.outbox.take(now)[0]


def test_of_one_attempt_one_report_is_under_way() -> None:
    """a logs; its report is under way; it logs again and ends → both go together once the first was answered"""
    scene = Scene()
    a = scene.begin("a")
    a.journal.log("one")
    scene.outbox.mark_ready(a)
    first = scene.take()
    a.journal.log("two")
    scene.end(a)
    assert not scene.take()
    a.report = None  # It was accepted.
    scene.outbox.complete(first)
    second = scene.take()
    assert [report.sequence for _, report in second.reports] == [2]
    assert second.results == [a]


def test_what_got_no_answer_goes_again_as_it_was_and_before_what_came_later() -> None:
    scene = Scene()
    a, b = scene.begin("a"), scene.begin("b")
    a.journal.log("one")
    scene.outbox.mark_ready(a)
    lost = scene.take()
    a.journal.log("two")
    scene.end(a)
    scene.end(b)
    scene.outbox.requeue(lost)
    again = scene.take()
    assert again.entries == [a, b]
    [(_, report)] = again.reports
    assert [line["text"] for line in report.log] == ["one"]
    assert again.results == [b], "the second line goes before the result of a"


def test_a_refused_request_is_sent_attempt_by_attempt() -> None:
    scene = Scene()
    entries = [scene.begin(name) for name in "abc"]
    for entry in entries:
        scene.end(entry)
    scene.outbox.requeue(scene.take(), separately=True)
    assert [scene.take().results for _ in entries] == [[entry] for entry in entries]


def test_a_result_goes_not_before_the_one_that_made_room() -> None:
    """b began when a ended. With a, after it; while a is under way b waits"""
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


def test_an_attempt_that_is_handed_over_again_goes_on_counting() -> None:
    """The cluster passes over reports that are not newer than the last one of the attempt."""
    scene = Scene()
    a = scene.begin("a")
    a.journal.log("one")
    scene.outbox.mark_ready(a)
    scene.take()
    scene.outbox.drop(a)
    scene.lease.lose(a.key)
    again = scene.begin("a")
    again.journal.log("two")
    scene.outbox.mark_ready(again)
    assert [report.sequence for _, report in scene.take().reports] == [2]


def test_nothing_goes_while_the_lease_is_over_and_what_is_lost_never() -> None:
    scene = Scene()
    a, b = scene.begin("a"), scene.begin("b")
    scene.end(a)
    scene.end(b)
    assert not scene.take(3.0)
    scene.lease.renewed(3.5, 4000, [a.key, b.key], [a.key], 3.6)
    batch, lost = scene.outbox.take(3.7)
    assert (batch.results, lost) == ([a], [b])


def test_a_request_has_bounds_and_one_result_always_fits() -> None:
    scene = Scene()
    entries = [scene.begin(str(number)) for number in range(3)]
    for entry, size in zip(entries, (5 << 20, 3 << 20, 3 << 20), strict=True):
        scene.end(entry, size)
    assert [scene.take().results for _ in entries] == [[entry] for entry in entries]
