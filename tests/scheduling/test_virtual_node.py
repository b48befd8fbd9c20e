"""A virtual node is part of reference cycles, so whichever thread collects the garbage next frees it."""

import sys
from concurrent.futures import ThreadPoolExecutor

from taskquorum_server._native import VirtualNode


def test_another_thread_can_free_a_node(monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "unraisablehook", lambda error: errors.append(error.exc_value))
    nodes = [VirtualNode(500)]
    with ThreadPoolExecutor(1) as pool:
        pool.submit(nodes.clear).result()
    assert errors == []
