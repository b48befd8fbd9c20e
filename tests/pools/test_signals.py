"""Checks how the pool command reacts to signals while it exits."""

import subprocess
import sys

PROGRAM = """\
import atexit, signal
from taskquorum.cli.pool import _until_signal

atexit.register(signal.raise_signal, signal.SIGTERM)
with _until_signal():
    signal.raise_signal(signal.SIGTERM)
    print("not interrupted")
signal.raise_signal(signal.SIGTERM)
signal.raise_signal(signal.SIGINT)
"""


def test_further_signals_do_not_disturb_the_exit() -> None:
    ended = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
