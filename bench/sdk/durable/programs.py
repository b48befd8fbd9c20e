"""The step functions that all systems run."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator
from typing import Final

Message = dict[str, str | None]
SLOTS: Final = 300
TOKENS_PER_S: Final = 50
_TEXT: Final = "".join(random.Random(1).choices("etaoinshrdlucmfw   ", k=20_000))


def add(number: int) -> int:
    return number + 1


def model(messages: list[Message]) -> Message:
    """Returns a message of 4 kB. One field is null, as in OpenAI's format."""
    start = len(messages) * 31 % 16_000
    return {"role": "assistant", "content": _TEXT[start : start + 4_000], "refusal": None}


async def add_async(number: int) -> int:
    return add(number)


async def model_async(messages: list[Message]) -> Message:
    return model(messages)


def since_ms(moment: float) -> float:
    """All processes of one Linux machine share the monotonic clock."""
    return (time.monotonic() - moment) * 1_000


async def tokens(count: int) -> AsyncIterator[list[str]]:
    """Yields the tokens that are due. Each is the time at which it was due, so a reader can compute its delay."""
    began, sent = time.monotonic(), 0
    while sent < count:
        await asyncio.sleep(began + sent / TOKENS_PER_S - time.monotonic())
        due = min(count, max(sent, int((time.monotonic() - began) * TOKENS_PER_S)) + 1)
        yield [f"{began + at / TOKENS_PER_S:.4f} " for at in range(sent, due)]
        sent = due
