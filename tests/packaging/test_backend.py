"""Tests the parts of the build backend that need no compiler. `make test-install` tests the full build through pip."""

import os
import pty
import subprocess
import sys
import tarfile
import zipfile

import pytest

from tools import build_backend
from tools.build_backend import archives, rocksdb, sources, toolchain
from tools.build_backend.progress import Progress


def test_missing_tools_are_named_in_one_line(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CXX", "clang++ -pipe")
    with pytest.raises(SystemExit, match=r"^taskquorum: building from source needs cargo .*clang\+\+.*$"):
        build_backend.get_requires_for_build_wheel()


def test_a_prebuilt_rocksdb_is_taken_from_rocksdb_lib_dir(monkeypatch, tmp_path):
    monkeypatch.setenv("ROCKSDB_LIB_DIR", str(tmp_path))
    with pytest.raises(SystemExit, match="holds no librocksdb"):
        rocksdb.install(Progress())
    (tmp_path / "librocksdb.a").touch()
    rocksdb.install(progress := Progress())
    assert progress.core_minutes() == "" and rocksdb.environment()["ROCKSDB_LIB_DIR"] == str(tmp_path)


def test_the_number_of_jobs_is_read_as_cargo_reads_it(monkeypatch):
    monkeypatch.setattr(os, "cpu_count", lambda: 8)
    for given, jobs in {"": 8, "default": 8, "3": 3, "-2": 6, "-20": 1}.items():
        monkeypatch.setenv("CARGO_BUILD_JOBS", given)
        assert rocksdb.jobs() == jobs
    monkeypatch.setenv("CARGO_BUILD_JOBS", "many")
    with pytest.raises(SystemExit, match="CARGO_BUILD_JOBS"):
        rocksdb.jobs()


def test_a_copied_file_is_rewritten_only_when_its_content_changes(tmp_path):
    sources.synchronize({"same": b"1", "changed": b"1", "gone/file": b"1"}, tmp_path)
    for path in tmp_path.iterdir():
        os.utime(path, (0, 0))
    sources.synchronize({"same": b"1", "changed": b"2"}, tmp_path)
    assert {path.name: path.stat().st_mtime > 0 for path in tmp_path.rglob("*")} == {"same": False, "changed": True}


def test_a_command_in_the_copy_sees_the_sources_and_keeps_what_the_mutants_generate(tmp_path):
    def run(script):
        command = [sys.executable, "-m", "tools.build_backend", "in-copy", "test", "sh", "-ec", script]
        return subprocess.run(command, cwd=toolchain.ROOT, env=os.environ | {"XDG_CACHE_HOME": str(tmp_path)}).returncode

    assert run("mkdir tests/mutants/.raft; touch tests/mutants/.raft/a stray; echo changed >Cargo.toml; exit 3") == 3
    assert run("test -f tests/mutants/.raft/a; test ! -e stray; grep -q workspace Cargo.toml") == 0


def test_a_failed_build_shows_the_compiler_output(tmp_path, capsys):
    with pytest.raises(SystemExit, match="compiling RocksDB failed: sh exited with code 3"):
        Progress().run("RocksDB", ["sh", "-c", "echo no space >&2; exit 3"], tmp_path)
    assert capsys.readouterr().err == "no space\n"


def test_progress_reaches_the_terminal_while_pip_hides_the_output():
    screen, terminal = pty.openpty()
    program = (
        "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY); "
        "from tools.build_backend.progress import Progress; Progress(terminal=True).say('unit 1')"
    )
    hidden = {"stdin": terminal, "capture_output": True, "start_new_session": True}
    subprocess.run([sys.executable, "-c", program], cwd=toolchain.ROOT, check=True, timeout=30, **hidden)
    with open(screen, "rb") as shown, open(terminal):
        assert b"unit 1" in shown.readline()


def test_the_source_distribution_contains_every_build_input(tmp_path):
    (info := tmp_path / "taskquorum-1.2.dist-info").mkdir()
    (info / "METADATA").write_text("Name: taskquorum")
    with tarfile.open(archives.sdist(info, tmp_path)) as archive:
        held = {member.name.removeprefix("taskquorum-1.2/"): archive.extractfile(member).read() for member in archive}
    assert held == sources.read(toolchain.ROOT) | {"PKG-INFO": b"Name: taskquorum"}


def test_an_editable_wheel_points_to_the_sources(tmp_path):
    with zipfile.ZipFile(whole := tmp_path / "a.whl", "w") as archive:
        for name in ("a/b.py", "a/_native.so", "a.dist-info/METADATA", "a.dist-info/RECORD"):
            archive.writestr(name, "")
    (out := tmp_path / "out").mkdir()
    with zipfile.ZipFile(archives.editable(whole, tmp_path / "src", out)) as archive:
        assert archive.namelist() == ["taskquorum.pth", "a.dist-info/METADATA", "a.dist-info/RECORD"]
        assert archive.read("taskquorum.pth").decode() == f"{tmp_path / 'src'}\n"
    assert os.listdir(tmp_path / "src" / "a") == ["_native.so"]
