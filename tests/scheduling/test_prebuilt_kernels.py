"""Whether a node may load its kernels while it serves, or must compile them first."""

import fcntl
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


def test_an_interrupted_compilation_is_not_taken_for_finished_and_goes_on(tmp_path: Path) -> None:
    index = tmp_path / f"kernel-1.py3{sys.version_info.minor}.nbi"
    with pytest.raises(KeyboardInterrupt), prebuilt.compiling(tmp_path, "1.0"):
        index.touch()
        raise KeyboardInterrupt
    assert not prebuilt.is_finished(tmp_path, "1.0")
    with prebuilt.compiling(tmp_path, "1.0"):
        assert index.exists()
    assert prebuilt.is_finished(tmp_path, "1.0")


def test_kernels_that_an_upgrade_left_behind_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prebuilt, "_HERE", tmp_path / "kernels")
    for name in ("columns.py", "constants.py", "warmup.py"):
        (tmp_path / name).touch()
    code = tmp_path / f"kernel-1.py3{sys.version_info.minor}.1.nbc"
    with prebuilt.compiling(tmp_path, "1.0"):
        code.touch()
    (tmp_path / "constants.py").write_text("TERMS = 9")
    assert not prebuilt.is_finished(tmp_path, "1.0")
    with prebuilt.compiling(tmp_path, "1.0"):
        assert not code.exists()


def test_nodes_of_one_machine_compile_in_turn(tmp_path: Path) -> None:
    with prebuilt.compiling(tmp_path, "1.0"), next(tmp_path.glob("begun.*")).open() as other, pytest.raises(BlockingIOError):
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_a_cache_elsewhere_is_not_known_to_be_filled(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    assert not prebuilt.available()
