"""Tests the calls from Python into compiled kernels, and compiling and loading them on machines with and without a linker."""

import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import numpy as np
import pytest

from taskquorum_server.scheduling.kernels import group_kernels, jit, library, prebuilt, rank_kernels

BEGINS, CHILDREN = np.array([0, 2, 3, 3], np.int32), np.array([1, 2, 2], np.int32)
PARENTS = [[0, 0, 1, 3], [0, 0, 1]]
"""BEGINS and CHILDREN describe the edges 0 → 1, 0 → 2 and 1 → 2. PARENTS holds the same two arrays for the reversed edges."""

COMPILE = """
import pathlib, sys
import numpy as np
from taskquorum_server.scheduling.kernels import compilation, rank_kernels

edges = np.zeros(2, np.int32), np.zeros(0, np.int32)
compilation.compile_into(pathlib.Path(sys.argv[1]), lambda: rank_kernels.reversed_edges(1, *edges))
"""


def reversed_edges(compiled: library.Library, *arguments: object) -> list[list[int]]:
    function = rank_kernels.reversed_edges.__wrapped__
    kernel = compiled.compiled(function)
    assert kernel is not function
    return [array.tolist() for array in kernel(*arguments)]


@pytest.fixture
def compiled() -> library.Library:
    return library.Library(jit.use_machine_code().path)


def test_a_kernel_returns_arrays_that_belong_to_the_caller() -> None:
    begins, parents = rank_kernels.reversed_edges(3, BEGINS, CHILDREN)
    rank_kernels.reversed_edges(3, np.zeros(4, np.int32), CHILDREN[:0])
    assert [begins.tolist(), parents.tolist()] == PARENTS
    assert parents.dtype == np.int32 and parents.flags.writeable


@pytest.mark.parametrize(
    "children",
    [
        CHILDREN.astype(np.int64),
        CHILDREN.astype(np.uint32),
        CHILDREN.astype(CHILDREN.dtype.newbyteorder()),
        np.repeat(CHILDREN, 2)[::2],
        np.frombuffer(CHILDREN.tobytes(), np.int32),
        np.ma.array(CHILDREN),
    ],
    ids=["wider", "unsigned", "swapped", "strided", "read-only", "subclass"],
)
def test_a_call_with_other_types_is_interpreted_and_reported_once(
    compiled: library.Library, children: np.ndarray, caplog: pytest.LogCaptureFixture
) -> None:
    assert reversed_edges(compiled, 3, BEGINS, CHILDREN) == PARENTS and not compiled.mismatched
    assert [reversed_edges(compiled, 3, BEGINS, children) for _ in range(2)] == [PARENTS] * 2
    assert caplog.text.count("the kernel reversed_edges is interpreted") == 1


@pytest.mark.parametrize("arguments", [(3, BEGINS), (3.5, BEGINS, CHILDREN), (3, None, CHILDREN)])
def test_a_wrong_call_raises_the_interpreters_error(compiled: library.Library, arguments: tuple[object, ...]) -> None:
    with pytest.raises(TypeError):
        reversed_edges(compiled, *arguments)


def test_an_exception_in_a_kernel_reaches_python(compiled: library.Library) -> None:
    with pytest.raises(ValueError, match="negative dimensions"):
        reversed_edges(compiled, -5, BEGINS, CHILDREN)
    assert not compiled.mismatched


def test_a_kernel_releases_the_gil() -> None:
    durations, may_run, has_run = np.full(100_000, 12_345), threading.Event(), threading.Event()
    other = threading.Thread(target=lambda: may_run.wait(60) and has_run.set())
    interval_s = sys.getswitchinterval()
    # With this interval, the other thread can only run while this one has released the GIL.
    sys.setswitchinterval(600)
    try:
        other.start()
        may_run.set()
        has_switched = any(group_kernels.stepped(durations, 4) or has_run.is_set() for _ in range(10_000))
    finally:
        sys.setswitchinterval(interval_s)
        other.join()
    assert has_switched


@pytest.mark.parametrize("compiler", ["/no/such/compiler", """sh -c 'echo unusable > "$3"'"""], ids=["missing", "unusable"])
@pytest.mark.slow
def test_kernels_are_linked_in_memory_if_no_shared_library_can_be_loaded(compiler: str, tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", COMPILE, tmp_path], env=os.environ | {"CC": compiler}, timeout=300, check=True)
    (path,) = tmp_path.iterdir()
    assert path.suffix == prebuilt.OBJECT
    assert reversed_edges(library.Library(path), 3, BEGINS, CHILDREN) == PARENTS


def test_damaged_files_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    copies = [Path(shutil.copy(path, tmp_path)) for path in {path.name: path for path in prebuilt.files()}.values()]
    monkeypatch.setattr(prebuilt, "files", lambda: copies)
    truncated = tmp_path / f"truncated{prebuilt.LIBRARY}"
    truncated.write_bytes(copies[0].read_bytes()[:10_000])
    copies[:-1] = [truncated]
    assert reversed_edges(library.load(), 3, BEGINS, CHILDREN) == PARENTS
    assert "does not match its checksum" in caplog.text
    copies[-1].write_bytes(b"")
    assert library.load() is None
