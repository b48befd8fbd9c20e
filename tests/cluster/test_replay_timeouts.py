"""Tests asyncio timeouts around sleeps and questions, which must expire or get a warning."""

import asyncio

import pytest

from taskquorum.agent.replay import waits
from tests.support.replaying import HOUR, assert_warned, result_of

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("form", ["timeout", "wait_for", "wait", "as_completed"])
@pytest.mark.parametrize("what", ["sleep", "question"])
def test_a_short_asyncio_timeout_around_a_wait_expires(site, form, what):
    async def work(ctx, data):
        waiting = asyncio.ensure_future(ctx.sleep(HOUR) if what == "sleep" else ctx.ask("Go?"))
        if form == "wait":
            return "done" if (await asyncio.wait([waiting], timeout=0.2))[0] else waiting.cancel() and "timed out"
        try:
            for done in asyncio.as_completed([waiting], timeout=0.2) if form == "as_completed" else ():
                return await done
            async with asyncio.timeout(0.2 if form == "timeout" else None):
                return await asyncio.wait_for(waiting, 0.2 if form == "wait_for" else None)
        except TimeoutError:
            waiting.cancel()
            return "timed out"

    assert result_of(site.reach(site.submit(work), "completed")) == "timed out"


def test_a_long_asyncio_timeout_around_a_wait_gets_a_warning(site):
    async def work(ctx, data):
        async with asyncio.timeout(HOUR):
            await ctx.sleep(2 * HOUR)

    assert_warned(site.reach(site.submit(work), "delayed"), "timeout_not_durable", "ctx.timeout")


def test_a_task_that_waits_on_an_unknown_python_gets_a_warning(site, monkeypatch):
    monkeypatch.setattr(waits, "broken_probes", lambda: ("asyncio timeouts",))

    async def work(ctx, data):
        await ctx.sleep(HOUR)

    assert_warned(site.reach(site.submit(work), "delayed"), "python_unsupported", "cannot see asyncio timeouts")
