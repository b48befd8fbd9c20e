"""Tests when the reporter sends requests, without a server."""

from __future__ import annotations

import asyncio
from typing import NoReturn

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
    lease, key = Lease(), ("a", 1)
    lease.grant(lease_clock(), 600_000)
    assert lease.take(key, lease_clock())
    outbox = Outbox(lease)
    outbox.end(outbox.open(key, Progress(lambda: None)), {"status": "completed"}, 1)
    reporter = Reporter(
        outbox,
        lease,
        Bidding({}, print),
        Counts(),
        blobs=no_blobs,
        on_settled=print,
        on_lost=print,
        on_rejected=print,
        on_unregistered=print,
    )
    reporter.channel = channel
    reporter.wake()
    return reporter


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
