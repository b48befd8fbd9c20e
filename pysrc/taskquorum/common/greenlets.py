"""Keeps event loops apart in a program that gevent has patched.

gevent turns threads into greenlets, which all share one thread of the operating system. asyncio allows only one running loop in
such a thread, and reports that loop to all of its greenlets.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from typing import Any


def _gevent_monkey() -> Any:
    """Returns the module `gevent.monkey` if it has turned threads into greenlets, and otherwise None."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey if monkey is not None and monkey.is_module_patched("threading") else None


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the event loop on which the calling code runs, or None."""
    loop = asyncio._get_running_loop()
    if "gevent.monkey" in sys.modules and getattr(loop, "_thread_id", None) not in (None, threading.get_ident()):
        return None  # The loop runs in another greenlet.
    return loop


def start_loop_thread(loop: asyncio.AbstractEventLoop, name: str) -> threading.Event:
    """Runs the loop in a daemon thread of the operating system. The returned event is set when it has stopped and is closed."""
    ended = threading.Event()

    def serve() -> None:
        try:
            loop.run_forever()
            loop.close()
        finally:
            ended.set()

    if (monkey := _gevent_monkey()) is None:
        threading.Thread(target=serve, name=name, daemon=True).start()
    else:
        monkey.get_original("_thread", "start_new_thread")(serve, ())
    return ended
