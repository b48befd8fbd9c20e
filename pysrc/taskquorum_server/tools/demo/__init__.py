"""The main job on real input: many files read, understood and compared by a fleet that loses parts on the way."""

from __future__ import annotations

from taskquorum_server.tools.demo.options import DemoOptions as DemoOptions


def run_demo(options: DemoOptions) -> int:
    """Runs it; 0 only when nothing was lost and the result equals that of one process."""
    from taskquorum_server.tools.demo.drive import drive

    return drive(options)
