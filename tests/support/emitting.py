"""Task functions that emit output. They are in this module so that an isolated process can import them."""

import os
import threading

from taskquorum import Context


def count_aloud(ctx: Context, count: int) -> None:
    """Emits output from the task's own thread, from a step, and from a new thread."""

    def say(word: str) -> None:
        for number in range(count):
            ctx.emit(f"{word}{number} ")

    say("a")
    ctx.step("say", say, "b")
    thread = threading.Thread(target=say, args=("c",))
    thread.start()
    thread.join()


async def flood(ctx: Context, lines: int) -> None:
    """Emits numbered lines of 1,024 bytes without yielding to the event loop."""
    for number in range(lines):
        ctx.emit(f"{number:07d}{'é' * 508}\n")


def die(ctx: Context, _: None) -> None:
    ctx.emit("last words")
    ctx.save_checkpoint(1).wait()
    os._exit(3)
