"""Tests the probes of the interpreter's private state. `make test-newest-python` runs them on the newest Python too."""

import asyncio
import contextlib
import threading
from unittest import mock

import pytest

from taskquorum.agent.runtime import interpreter


@pytest.fixture
def unchecked():
    interpreter.broken_probes.cache_clear()
    yield
    interpreter.broken_probes.cache_clear()


@contextlib.asynccontextmanager
async def blocked(coroutine):
    task = asyncio.create_task(coroutine)
    await asyncio.sleep(0)
    try:
        yield coroutine
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_every_probe_works_on_this_python(unchecked):
    with mock.patch("asyncio.sleep", mock.AsyncMock()):
        assert interpreter.broken_probes() == ()


@pytest.mark.parametrize(
    ("name", "replacement", "subject"),
    [
        ("_open_blocks", lambda coroutine: (), "`with` blocks"),
        ("_open_blocks", lambda coroutine: coroutine.missing, "`with` blocks"),
        ("_WRAPPERS", (), "asyncio.sleep"),
        ("_WAITS_FOR_BRANCHES", frozenset(), "waits for other coroutines"),
        ("_is_bookkeeping", lambda callback: True, "whether an asyncio task is awaited"),
        ("discards_result", lambda frame: False, "how a function uses its variables and results"),
    ],
)
def test_a_probe_that_finds_nothing_is_reported(unchecked, monkeypatch, name, replacement, subject):
    monkeypatch.setattr(interpreter, name, replacement)
    assert subject in interpreter.broken_probes()


@pytest.mark.parametrize("make", [threading.Lock, threading.RLock, threading.Semaphore, contextlib.nullcontext])
async def test_only_an_open_block_counts(make):
    async def work(resource, stays):
        with resource:
            if stays:
                await asyncio.Event().wait()
        await asyncio.Event().wait()

    async with blocked(work(make(), True)) as inside, blocked(work(make(), False)) as after:
        assert (interpreter.is_in_block(inside), interpreter.is_in_block(after)) == (True, False)
