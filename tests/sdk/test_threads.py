"""Tests the thread pool for plain functions, which reuses idle threads and never waits for a busy one."""

from __future__ import annotations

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
