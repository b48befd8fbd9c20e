"""The release that is installed."""

from __future__ import annotations

from importlib.util import find_spec

from taskquorum import __version__


def release() -> str:
    """This release's version, whichever distribution has installed it."""
    return __version__


def has_server() -> bool:
    """Whether the server is installed too. Kernels that it compiled outlive `pip uninstall`, so its folder alone does not say."""
    found = find_spec("taskquorum_server")
    return found is not None and found.origin is not None
