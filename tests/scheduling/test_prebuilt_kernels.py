"""Whether a node may load its kernels while it serves, or must compile them first."""

import subprocess
import sys
from importlib.metadata import PackageNotFoundError
from pathlib import Path

import pytest
from numba.core.dispatcher import Dispatcher

from taskquorum_server.scheduling.kernels import match_kernels, prebuilt


def test_it_agrees_with_numba() -> None:
    """The kernels of this checkout are there, and numba finds them without compiling."""
    kernel = next(value for value in vars(match_kernels).values() if isinstance(value, Dispatcher))
    beside = Path(kernel._cache.cache_path).parent == Path(prebuilt.__file__).parent
    assert prebuilt.available() == beside


def test_it_is_told_without_loading_numba() -> None:
    program = (
        "import sys; from taskquorum_server.scheduling.kernels.prebuilt import available; "
        "available(); sys.exit('numba' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", program], check=False, timeout=30).returncode == 0


def test_another_numba_must_compile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prebuilt, "version", lambda package: "0.1")
    assert not prebuilt.available()


def test_a_numba_without_metadata_is_not_trusted(monkeypatch: pytest.MonkeyPatch) -> None:
    def missing(package: str) -> str:
        raise PackageNotFoundError(package)

    monkeypatch.setattr(prebuilt, "version", missing)
    assert not prebuilt.available()
