"""Tests the thread pool for plain functions, and imports that run in another thread."""

from __future__ import annotations

import subprocess
import sys
import threading
from queue import SimpleQueue

from taskquorum.agent.runtime.threads import Threads


def test_threads_are_reused_and_a_hanging_thread_blocks_no_other_call() -> None:
    threads, idents, release = Threads("test"), SimpleQueue[int](), threading.Event()

    def note() -> None:
        idents.put(threading.get_ident())

    def hang() -> None:
        note()
        release.wait(10)

    seen = set()
    for _ in range(20):
        threads.call(note)
        seen.add(idents.get(timeout=10))
    assert len(seen) < 20
    for _ in range(5):
        threads.call(hang)
    assert len({idents.get(timeout=10) for _ in range(5)}) == 5
    threads.call(note)
    idents.get(timeout=10)
    release.set()


def test_a_client_can_wait_while_another_thread_imports_the_agent() -> None:
    program = """
import sys, threading, time
from taskquorum.client.mistakes import warn_if_waiting_in_a_task

halfway = threading.Event()

def pause(event, arguments):
    if event == "exec" and getattr(arguments[0], "co_filename", "").endswith("context.py") and NAME in sys.modules:
        if not halfway.is_set():
            halfway.set()
            time.sleep(0.2)

NAME = "taskquorum.agent.context"
sys.addaudithook(pause)
threading.Thread(target=__import__, args=(NAME,)).start()
assert halfway.wait(30)
warn_if_waiting_in_a_task()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
