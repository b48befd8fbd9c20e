"""Checks that a user's type checker sees the argument and result types of durable calls."""

import subprocess
import sys
from pathlib import Path

import pytest

SOURCES = Path(__file__).resolve().parents[2] / "pysrc"

# With --strict, mypy reports a `type: ignore` that is not needed, so each one asserts an error.
SAMPLE = """
import asyncio
from dataclasses import dataclass
from datetime import datetime
from typing import assert_type
from uuid import UUID

from taskquorum import Context, Retry, Task, current_or_none, step

@dataclass
class Page:
    text: str

async def fetch(url: str, limit: int = 0) -> Page: ...
def count(text: str) -> int: ...

@step(retry=3)
async def decorated(url: str) -> Page: ...

async def work(ctx: Context) -> None:
    assert_type(await ctx.step("count", count, "a"), int)
    assert_type(await ctx.step("fetch", fetch, "a", 1, key=1, retry=Retry(), timeout=5), Page)
    assert_type(await ctx.step("fetch", fetch, "a", kwargs={"limit": 1}), Page)
    assert_type(await ctx.step("fetch", lambda: fetch("a", limit=1)), Page)
    assert_type(await ctx.step("raw", lambda: {"text": "a"}, returns=Page), Page)
    assert_type(await ctx.effect("count", count, "a", verify=lambda text: False), int)
    assert_type(await asyncio.create_task(ctx.step("count", count, "a")), int)
    assert_type(await decorated("a"), Page)
    assert_type(await ctx.call(Task("fetch"), returns=Page), Page)
    assert_type(await ctx.gather([Task("fetch")], returns=Page), list[Page])
    assert_type(await ctx.now(), datetime)
    assert_type(await ctx.uuid(), UUID)
    assert_type(await ctx.random(), float)
    assert_type(current_or_none(), Context | None)
    async with ctx.open_step("model", returns=Page) as opened:
        assert_type(opened.result, Page)
    async with ctx.open_step("model") as untyped:
        untyped.result = "text"

    await ctx.step("count", count, 1)  # type: ignore
    await ctx.step("count", count)  # type: ignore
    await ctx.effect("fetch", fetch, 1)  # type: ignore
    await decorated(1)  # type: ignore
    await ctx.sleep("an hour")  # type: ignore
    ctx.step("count", count, "a")  # type: ignore[unused-coroutine]
    ctx.sleep(1)  # type: ignore[unused-coroutine]

async def keywords(ctx: Context) -> None:
    assert_type(await ctx.step("fetch", fetch, "a", limit=1), Page)
"""


@pytest.mark.slow
def test_mypy_infers_the_types_of_durable_calls(tmp_path: Path) -> None:
    (tmp_path / "sample.py").write_text(SAMPLE)
    settings = f"[mypy]\nmypy_path = {SOURCES}\nfollow_imports = silent\ndisable_error_code = empty-body\n"
    (tmp_path / "mypy.ini").write_text(settings)
    command = [sys.executable, "-m", "mypy", "--strict", "sample.py"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=110, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr
