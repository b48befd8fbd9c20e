"""The demo, in which agents index files and summarize them with a fake paid model while a leader and an agent are killed."""

from __future__ import annotations

from taskquorum_server.tools.demo.options import DemoOptions as DemoOptions


def run_demo(options: DemoOptions) -> int:
    """Runs the demo. Returns 0 only if nothing was lost or paid twice, and the results match a single-process run."""
    from taskquorum_server.tools.demo.drive import drive

    return drive(options)
