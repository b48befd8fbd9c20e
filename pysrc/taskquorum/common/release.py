"""The release that is installed."""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version


def release() -> str:
    """This release's version, `0.0.0` when it is not installed."""
    try:
        return version("taskquorum")
    except PackageNotFoundError:
        return "0.0.0"
