"""Tests where compiled kernels are looked for and stored."""

import fcntl
import os
import shutil
from pathlib import Path

import pytest

from taskquorum_server.scheduling.kernels import prebuilt


@pytest.fixture(autouse=True)
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An installation without compiled kernels, for a user with an empty cache."""
    (kernels := tmp_path / "package" / "kernels").mkdir(parents=True)
    for name in ("columns.py", "constants.py", "warmup.py"):
        (kernels.parent / name).touch()
    monkeypatch.setattr(prebuilt, "_HERE", kernels)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv("NUMBA_CACHE_DIR", raising=False)
    return kernels


def store() -> Path:
    with prebuilt.compiling() as directory:
        (path := directory / f"{prebuilt.stem()}{prebuilt.LIBRARY}").touch()
    return path


def test_kernels_are_stored_in_the_package(package: Path) -> None:
    assert not prebuilt.available()
    path = store()
    assert path.parent == package / "__pycache__" and prebuilt.files() == [path]


def test_kernels_that_an_upgrade_left_behind_are_ignored_and_deleted(package: Path) -> None:
    outdated = store()
    (package.parent / "constants.py").write_text("TERMS = 9")
    assert not prebuilt.available()
    assert prebuilt.files() == [] and store().exists() and not outdated.exists()


def test_kernels_for_another_instruction_set_are_ignored_and_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    other = store()
    has_level = prebuilt.has_level()
    monkeypatch.setattr(prebuilt, "has_level", lambda: not has_level)
    assert not prebuilt.available()
    assert store() != other and other.exists()


def test_a_read_only_installation_uses_its_own_kernels_or_the_users_cache(
    package: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = store()
    # File modes would have no effect on root.
    monkeypatch.setattr(os, "access", lambda path, mode: not Path(path).is_relative_to(package))
    assert prebuilt.files() == [installed]
    shutil.rmtree(installed.parent)
    cached = store()
    assert cached.is_relative_to(tmp_path / "cache") and prebuilt.files() == [cached]


def test_the_error_names_a_setting_if_no_directory_is_writable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", lambda path, mode: False)
    with pytest.raises(PermissionError, match="Set NUMBA_CACHE_DIR"):
        store()


def test_a_chosen_cache_directory_comes_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    installed = store()
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path / "chosen"))
    chosen = store()
    assert chosen.is_relative_to(tmp_path / "chosen") and prebuilt.files() == [chosen, installed]


def test_nodes_of_one_machine_compile_in_turn() -> None:
    with prebuilt.compiling() as directory, (directory / "compiling.lock").open() as other, pytest.raises(BlockingIOError):
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_a_directory_that_everyone_can_write_is_not_used(package, tmp_path, monkeypatch):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path / "shared"))
    directory = store().parent
    assert prebuilt.is_trusted(directory)
    directory.chmod(0o777)
    assert not prebuilt.is_trusted(directory) and store().is_relative_to(package)
