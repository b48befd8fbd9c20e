"""Functions whose steps emit output and then run again. They are here so that an isolated process can import them."""

import asyncio
import os
from pathlib import Path

from taskquorum import Context, Retry


async def talk_in_parallel(ctx: Context, _: None) -> None:
    """Two steps emit words in turn, and the first one fails once after its second word."""
    failures = [ConnectionError("the stream broke off")]

    async def say(letter: str) -> None:
        for number in (1, 2, 3):
            ctx.emit(f"{letter}{number} ")
            await asyncio.sleep(0)
            if (letter, number) == ("a", 2) and failures:
                raise failures.pop()

    ctx.emit("<")
    await asyncio.gather(*(ctx.step("say", say, letter, key=letter, retry=Retry(backoff_s=0.01)) for letter in "ab"))
    ctx.emit(">")


def die_in_mid_sentence(ctx: Context, marker: str) -> None:
    """The process exits in the middle of the second step, unless the file `marker` shows that it has done so before."""

    def total() -> None:
        ctx.emit("The total is 1")
        if not Path(marker).exists():
            Path(marker).touch()
            ctx.save_checkpoint(1).wait()  # The text has reached the agent when this returns.
            os._exit(3)
        ctx.emit("2 EUR.")

    ctx.step("greet", ctx.emit, "Hello. ")
    ctx.step("total", total)
