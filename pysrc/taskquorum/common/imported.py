"""Finds the optional modules that the program already uses, without importing any others."""

import sys
from importlib import import_module
from typing import Any


def imported(name: str) -> Any:
    """Returns a module if the program has imported it, or else None.

    `sys.modules` also lists a module that another thread is still importing, so this waits until that thread has finished.
    """
    return None if sys.modules.get(name) is None else import_module(name)
