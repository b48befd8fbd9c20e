"""Tests that the SDK sees the timeouts of a task function, however they are wrapped."""

import asyncio
import contextlib

import anyio
import pytest
import uvloop

from taskquorum import TaskFailed
from taskquorum.testing import TaskEnvironment


async def in_stack(seconds, work):
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(asyncio.timeout(30_000))
        await stack.enter_async_context(asyncio.timeout(seconds))
        await work


async def in_anyio(seconds, work):
    with anyio.fail_after(seconds):
        await work


class OwnTimeout:
    """A timeout whose `deadline` is a plain attribute, so that assigning to it has no effect."""

    deadline = None

    async def limit(self, seconds, work):
        self._work = asyncio.ensure_future(work)
        self._has_expired = False
        handle = asyncio.get_running_loop().call_later(seconds, self._on_timeout)
        try:
            await self._work
        except asyncio.CancelledError:
            if self._has_expired:
                raise TimeoutError from None
            raise
        finally:
            handle.cancel()

    def _on_timeout(self):
        self._has_expired = True
        self._work.cancel()


class ReadOnlyTimeout(OwnTimeout):
    """A timeout whose `deadline` is read-only, as in the package async-timeout."""

    @property
    def deadline(self):
        return None


async def in_own(seconds, work):
    await OwnTimeout().limit(seconds, work)


async def in_read_only(seconds, work):
    await ReadOnlyTimeout().limit(seconds, work)


async def in_enumerate(seconds, work):
    for _, done in enumerate(asyncio.as_completed([work], timeout=seconds)):
        await done


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize(
    "limited", [in_stack, in_anyio, in_own, in_read_only, in_enumerate, lambda seconds, work: asyncio.wait_for(work, seconds)]
)
def test_a_timeout_expires_whether_it_is_short_or_long(limited, new_loop):
    async def job(ctx, seconds):
        await limited(seconds, ctx.sleep(3_600))

    with asyncio.Runner(loop_factory=new_loop) as runner:
        for seconds in (0.2, 600):
            with pytest.raises(TimeoutError):
                runner.run(TaskEnvironment(strict_replay=False).run_async(job, seconds))
        runner.run((task := TaskEnvironment(strict_replay=False)).run_async(job, 7_200))
        with pytest.raises(TaskFailed, match="timeout_not_durable"):
            runner.run(TaskEnvironment().run_async(job, 7_200))
    assert [one["code"] for one in task.warnings] == ["timeout_not_durable"]


def test_finished_timeouts_and_other_timers_do_not_count():
    async def job(ctx, data):
        await in_stack(600, asyncio.sleep(0))
        with contextlib.suppress(TimeoutError):
            await in_enumerate(0.001, asyncio.Future())
        asyncio.get_running_loop().call_later(600, int)
        await ctx.sleep(3_600)

    (task := TaskEnvironment()).run(job)
    assert (task.warnings, task.attempts) == ([], 2)


def test_a_suspension_that_cuts_off_work_outside_a_step_warns(monkeypatch):
    for module in ("replay.branches", "replay.waits"):
        monkeypatch.setattr(f"taskquorum.agent.{module}.WORKING_S", 0.05)

    async def job(ctx, data):
        reader = asyncio.StreamReader()
        if ctx.attempt > 1:
            reader.feed_eof()
        await asyncio.gather(reader.read(), ctx.sleep(3_600))

    (task := TaskEnvironment()).run(job)
    assert [one["code"] for one in task.warnings] == ["work_interrupted"]
