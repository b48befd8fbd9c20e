"""Tests that the node's periodic jobs survive their errors."""

import asyncio
from pathlib import Path

import pytest

from taskquorum_server.process.timers import RepeatingTimer
from taskquorum_server.settings.reload import FileWatcher, Reloader


async def test_a_failing_job_runs_again_and_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    runs = 0
    done = asyncio.Event()

    def job() -> None:
        nonlocal runs
        runs += 1
        if runs <= 3:
            raise RuntimeError("broken")
        timer.stop()
        done.set()

    timer = RepeatingTimer(asyncio.get_running_loop(), 0.001, job)
    timer.start()
    await asyncio.wait_for(done.wait(), 10)
    assert not timer.is_started
    assert caplog.text.count("RuntimeError: broken") == 1


async def test_a_file_that_failed_to_load_is_read_again_without_a_change(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "secret"
    errors = [RuntimeError("broken"), RuntimeError("broken")]

    def read() -> None:
        if errors:
            raise errors.pop()

    reloader = Reloader(asyncio.get_running_loop(), {"--secret": FileWatcher((file,), read).refresh})
    file.write_text("new")
    for failing in (["--secret"], ["--secret"], []):
        reloader.refresh()
        assert reloader.failing() == failing
    assert caplog.text.count("reload of --secret failed") == 1
