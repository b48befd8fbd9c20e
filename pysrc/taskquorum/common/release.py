"""Reports which version and which parts of taskquorum are installed."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Final

from taskquorum import __version__

SERVER_COMMANDS: Final = ("serve", "dev", "demo", "inspect", "backup", "restore", "mirror", "certs")


def release() -> str:
    """Returns the installed version, which is the same for the full and the client-only package."""
    return __version__


def has_server() -> bool:
    """Returns whether the server package is installed.

    It is not enough that the package's folder exists, because compiled kernels remain there after `pip uninstall`.
    """
    found = find_spec("taskquorum_server")
    return found is not None and found.origin is not None
