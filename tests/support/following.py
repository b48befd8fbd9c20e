"""Task functions for the tests of `follow`. They are in this module so that an isolated process can import them."""

import os
from pathlib import Path

from taskquorum import Context, Retry


def converse(ctx: Context, _: None) -> str:
    """Emits text and events outside and inside steps, with a retry, a failure that is caught, and a question."""
    tries = []

    def draft() -> None:
        tries.append(1)
        ctx.emit({"try": len(tries)}, kind="tool")
        ctx.emit("The answer is ")
        if len(tries) == 1:
            raise OSError("connection lost")
        ctx.emit("42.")
        ctx.add_cost(tokens=7)

    def doomed() -> None:
        ctx.emit("never mind")
        raise OSError("connection lost")

    ctx.emit("Hello. ")
    ctx.emit(["a\nb", None], kind="greeting")
    ctx.step("draft", draft, retry=Retry(attempts=2, backoff_s=0), match=None)
    try:
        ctx.step("doomed", doomed)
    except OSError:
        ctx.emit("Sorry. ")
    answer = ctx.ask("Send it?", schema={"type": "boolean"})
    ctx.step("send", lambda: ctx.emit("Sent."))
    return f"approved: {answer}"


def die_once(ctx: Context, data: dict[str, str]) -> None:
    """Dies in the middle of a step's text. The step's second run emits `data["then"]`."""

    def total() -> None:
        if Path(data["marker"]).exists():
            return ctx.emit(data["then"])
        Path(data["marker"]).touch()
        ctx.emit("The total is 9")
        ctx.save_checkpoint(1).wait()
        os._exit(3)

    ctx.step("greet", lambda: ctx.emit("Hello. "))
    ctx.step("total", total)
