"""Groups of calls that a replay cannot tell apart by their arguments, or whose outcome is more than a small result.

Each case returns a fault marker, which is empty in every uninterrupted run. The caller appends the marker to the label of an
ordinary step, so the oracle needs no model of the case. Orders differ between attempts, as those of sets and timers do.
"""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from pathlib import PurePosixPath
from typing import Any, Final

KINDS: Final = ("twins", "workers", "mutation", "threads", "long_error", "object_error", "findings", "shared_findings", "setting")

_owner: ContextVar[str] = ContextVar("owner")
"""Gives identical calls different results, in a way that the SDK cannot see."""


class _Page:
    def __init__(self, text: str) -> None:
        self.text = text

    async def show(self) -> str:
        return self.text


class _Rejected(Exception):
    def __init__(self, report: object) -> None:
        super().__init__("rejected")
        self.report = report


async def _ticket() -> str:
    return await asyncio.sleep(0.01, _owner.get())


async def _read(page: _Page) -> str:
    return await asyncio.sleep(0.01, page.text)


async def _scan(file: str, report: dict[str, list[str]]) -> None:
    await asyncio.sleep(0.01)
    report["findings"].append(file)


async def _reject(is_long: bool) -> None:
    raise _Rejected("passed " * 2_600 + "FAILED" if is_long else _Page("FAILED"))


class HardCase:
    """Runs one case in one attempt. Each method is named after its kind of leaf."""

    def __init__(self, ctx: Any, label: str, in_thread: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
        self._ctx, self._in_thread = ctx, in_thread
        self._name = f"hard {random.Random(label).getrandbits(32)}"
        self._chance = random.Random(f"{label} {ctx.attempt}")

    async def twins(self) -> str:
        paths = self._chance.sample([PurePosixPath(name) for name in "abc"], 3)
        return _marker(await asyncio.gather(*map(self._twin, paths)))

    async def _twin(self, path: PurePosixPath) -> bool:
        _owner.set(path.name)
        return bool(await self._ctx.step(self._name, _ticket) == path.name)

    async def workers(self) -> str:
        queue, are_right = [[name] for name in "abcde"], []

        async def handle(item: list[str]) -> None:
            async def read_item() -> str:
                return await _read(_Page(item[0]))

            work = (read_item,) if int(self._name[-1]) % 2 else (_read, _Page(item[0]))
            are_right.append(await self._ctx.step(self._name, *work) == item[0])

        async def worker() -> None:
            while queue:
                await handle(queue.pop())
                await asyncio.sleep(self._chance.random() / 10)

        await asyncio.gather(worker(), worker())
        return _marker(are_right)

    async def mutation(self) -> str:
        messages: list[str] = []

        async def send() -> None:
            messages.append("hello")

        await self._ctx.step(self._name, send)
        return _marker([bool(messages)])

    async def findings(self) -> str:
        findings: list[str] = []
        for file in "ab":
            await self._ctx.step(self._name, _scan, file, {"findings": findings})
        return _marker([findings == ["a", "b"]])

    async def shared_findings(self) -> str:
        report: dict[str, list[str]] = {"findings": []}
        await asyncio.gather(*(self._ctx.step(self._name, _scan, file, report) for file in "ab"))
        return _marker([sorted(report["findings"]) == ["a", "b"]])

    async def setting(self) -> str:
        page = _Page(f"deploy {self._ctx.attempt}")
        return _marker([await self._ctx.step(self._name, page.show) == page.text])

    async def threads(self) -> str:
        def draw(name: str) -> bool:
            _owner.set(name)
            return bool(self._ctx.step(self._name, _ticket) == name)

        return _marker(
            await asyncio.gather(*(self._in_thread(functools.partial(draw, one)) for one in self._chance.sample("ab", 2)))
        )

    async def long_error(self) -> str:
        return _marker([str(await self._report(is_long=True)).endswith("FAILED")])

    async def object_error(self) -> str:
        return _marker([isinstance(await self._report(is_long=False), _Page)])

    async def _report(self, *, is_long: bool) -> object:
        try:
            return await self._ctx.step(self._name, _reject, is_long)
        except _Rejected as error:
            return getattr(error, "report", None)


def _marker(are_right: list[bool]) -> str:
    return "" if all(are_right) else "WRONG"
