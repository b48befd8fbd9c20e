"""Tests when the reporter sends requests, without a server."""

from __future__ import annotations

import asyncio
from typing import NoReturn

import pytest

from taskquorum.agent.attempt.outbox import Answers, Batch, Outbox
from taskquorum.agent.attempt.progress import Progress
from taskquorum.agent.bidding import Bidding
from taskquorum.agent.config import Counts
from taskquorum.agent.worker.reporter import Reporter
from taskquorum.common.lease import Lease, lease_clock


class SilentChannel:
    """Records each batch and never responds."""

    def __init__(self) -> None:
        self.batches: asyncio.Queue[Batch] = asyncio.Queue()

    async def report(self, batch: Batch) -> Answers:
        self.batches.put_nowait(batch)
        await asyncio.Event().wait()
        return Answers()


def no_blobs(tenant: str) -> NoReturn:
    raise AssertionError("this test stores no blobs")


def reporter_with_a_result(channel: SilentChannel) -> Reporter:
    reporter, outbox, [entry] = reporter_with_attempts(channel, "a")
    outbox.end(entry, {"status": "completed"}, 1)
    reporter.wake()
    return reporter


def reporter_with_attempts(channel, task_ids, on_lost=print):
    lease = Lease()
    lease.grant(lease_clock(), 600_000)
    outbox = Outbox(lease)
    entries = []
    for task_id in task_ids:
        assert lease.take((task_id, 1), lease_clock())
        entries.append(outbox.open((task_id, 1), Progress(lambda: None)))
    reporter = Reporter(
        outbox,
        lease,
        Bidding({}, print),
        Counts(),
        blobs=no_blobs,
        on_settled=print,
        on_lost=on_lost,
        on_rejected=print,
        on_unregistered=print,
    )
    reporter.channel = channel
    return reporter, outbox, entries


async def test_results_do_not_wait_for_the_responses_to_earlier_ones():
    channel = SilentChannel()
    reporter, outbox, entries = reporter_with_attempts(channel, "abcde")
    for entry in entries:
        outbox.end(entry, {"status": "completed"}, 1)
        reporter.wake()
        assert (await asyncio.wait_for(channel.batches.get(), 60)).results == [entry]
    await reporter.close()


@pytest.mark.parametrize("is_start_lost", [False, True])
async def test_a_result_overtakes_the_report_of_its_start_and_is_sent_once(is_start_lost):
    requests = asyncio.Queue()
    lost = []

    class Channel:
        async def report(self, batch):
            requests.put_nowait((batch, response := asyncio.Future()))
            return await response

    reporter, outbox, [entry] = reporter_with_attempts(Channel(), "a", lambda *why: lost.append(why))
    entry.begun = True
    outbox.mark_ready(entry)
    reporter.wake()
    async with asyncio.timeout(60):
        start, start_response = await requests.get()
        outbox.end(entry, {"status": "completed"}, 1)
        reporter.wake()
        end, end_response = await requests.get()
        assert (start.begun, end.results) == ([entry], [entry])
        if is_start_lost:
            start_response.set_exception(OSError())
        else:
            start_response.set_result(Answers(begun=[{"accepted": False, "problem": {"status": 409, "code": "wrong_state"}}]))
        await asyncio.sleep(0.2)
        end_response.set_result(Answers())
        while outbox.unsettled:
            await asyncio.sleep(0.01)
    assert requests.empty()
    assert not lost
    await reporter.close()


async def test_a_request_that_is_cancelled_before_it_starts_is_sent_again() -> None:
    channel, earlier = SilentChannel(), asyncio.all_tasks()
    reporter = reporter_with_a_result(channel)
    async with asyncio.timeout(60):
        while not (requests := asyncio.all_tasks() - earlier):
            await asyncio.sleep(0)
        assert channel.batches.empty()
        requests.pop().cancel()
        assert [entry.key for entry in (await channel.batches.get()).results] == [("a", 1)]
    await reporter.close()


async def test_a_closed_reporter_does_not_resend_the_request_that_it_cancelled() -> None:
    """The request would belong to the old registration, so its rejection could end the next one."""
    channel = SilentChannel()
    reporter = reporter_with_a_result(channel)
    await asyncio.wait_for(channel.batches.get(), 60)
    await reporter.close()
    await asyncio.sleep(0.2)
    assert channel.batches.empty()
