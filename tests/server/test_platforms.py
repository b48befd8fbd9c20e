"""Tests the code paths for macOS on any machine, by replacing the platform name or individual system calls."""

import asyncio
import errno
import fcntl
import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from taskquorum.common import lease, process
from taskquorum.common.fsync import fsync
from taskquorum_server.process import file_limits
from taskquorum_server.tools.dev_cluster import Fleet
from tests.support.process import spawned
from tools.build_backend import rocksdb, toolchain

ROOT = Path(__file__).resolve().parents[2]
F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")


@pytest.fixture
def not_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "_libc", None)


@pytest.mark.usefixtures("not_linux")
def test_ports_are_released_before_servers_start_but_not_given_twice() -> None:
    with process.held_ports(2) as first, process.held_ports(2, preferred=first[0]) as second:
        assert len({*first, *second}) == 4
        for port in (*first, *second):
            with socket.socket() as server:  # Linux without SO_REUSEADDR is as strict as macOS with it.
                server.bind(("127.0.0.1", port))


EPHEMERAL_FROM = 32_768
"""The lowest ephemeral port, which Linux, macOS or Windows may assign to a program that binds to port 0."""


@pytest.mark.usefixtures("not_linux")
def test_the_system_cannot_give_a_released_port_to_another_program() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        process.held_ports(3) as chosen,
        process.held_ports(1, preferred=taken.getsockname()[1]) as replaced,
    ):
        assert max(*chosen, *replaced) < EPHEMERAL_FROM


async def test_the_stored_raft_ports_of_a_development_cluster_are_not_ephemeral(tmp_path: Path) -> None:
    await Fleet(tmp_path, nodes=3).stop()
    assert max(json.loads((tmp_path / "raft-ports.json").read_text())) < EPHEMERAL_FROM


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux keeps the ports bound")
def test_a_lasting_port_is_held_for_its_server(monkeypatch: pytest.MonkeyPatch) -> None:
    with process.held_ports(1, lasting=True) as [port]:
        monkeypatch.setattr(process, "_LASTING_PORTS", [port])
        monkeypatch.setattr(process, "_LASTING_TRIES", 1)
        with process.held_ports(1, lasting=True) as [other]:
            assert other != port
        socket.create_server(("127.0.0.1", port)).close()


@pytest.mark.cluster
@pytest.mark.usefixtures("not_linux")
async def test_a_development_node_starts_and_restarts_on_released_ports(tmp_path: Path) -> None:
    for _ in range(2):
        fleet = Fleet(tmp_path, nodes=1)
        try:
            await asyncio.wait_for(fleet.start_nodes(), 100)
            assert fleet.nodes["node-1"].running
        finally:
            await fleet.stop()


def test_a_child_ends_with_its_supervisor_without_the_help_of_the_kernel() -> None:
    child = "from taskquorum.common import process; process._libc = None; process.die_with_parent(); print(flush=True); input()"
    supervisor = (
        "import subprocess, sys; from taskquorum.common.process import child_environment; "
        f"subprocess.run([sys.executable, '-c', {child!r}], env=child_environment())"
    )
    reading, writing = os.pipe()
    try:
        with spawned([sys.executable, "-c", supervisor], stdin=reading, stdout=subprocess.PIPE) as running:
            assert running.stdout is not None and running.stdout.readline() == b"\n"
            running.kill()
            running.communicate(timeout=60)  # The output pipe closes only when the child has exited too.
    finally:
        os.close(reading)
        os.close(writing)


@pytest.mark.usefixtures("macos")
@pytest.mark.parametrize(
    ("error", "expected"), [(0, ["full"]), (errno.ENOTSUP, ["full", "plain"]), (errno.EIO, ["full", "raised"])]
)
def test_a_sync_empties_the_cache_of_the_drive(monkeypatch: pytest.MonkeyPatch, error: int, expected: list[str]) -> None:
    calls = []

    def control(descriptor: int, command: int) -> None:
        assert (descriptor, command) == (7, F_FULLFSYNC)
        calls.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    with monkeypatch.context() as patched:
        patched.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        patched.setattr(fcntl, "fcntl", control)
        patched.setattr(os, "fsync", lambda descriptor: calls.append("plain"))
        try:
            fsync(7)
        except OSError:
            calls.append("raised")
    assert calls == expected


def test_only_the_fsync_module_calls_os_fsync() -> None:
    sources = {file.relative_to(ROOT).as_posix(): file.read_text() for file in (ROOT / "pysrc").rglob("*.py")}
    syncing = [name for name, source in sources.items() if "os.fsync(" in source or "os.fdatasync(" in source]
    assert syncing == ["pysrc/taskquorum/common/fsync.py"]


@pytest.mark.usefixtures("macos")
def test_rocksdb_is_compiled_with_full_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ROCKSDB_LIB_DIR", raising=False)
    assert rocksdb.environment()["CXXFLAGS_aarch64_apple_darwin"] == "-DHAVE_FULLFSYNC"


@pytest.mark.parametrize(("platform", "clock"), [("darwin", "CLOCK_MONOTONIC"), ("linux", "CLOCK_BOOTTIME")])
def test_a_lease_runs_out_during_sleep(monkeypatch: pytest.MonkeyPatch, platform: str, clock: str) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(sys, "platform", platform)
        patched.setattr(time, clock, 99, raising=False)
        patched.setattr(time, "clock_gettime", {99: 3600.0}.get)
        now = lease._clock_that_counts_sleep()()
    assert now == 3600.0


@pytest.mark.usefixtures("macos")
def test_open_files_are_counted_without_proc() -> None:
    assert file_limits.open_files() >= 3


def test_the_build_cache_is_copied_without_the_program_flock(tmp_path: Path) -> None:
    (tmp_path / "target/release").mkdir(parents=True)
    (tmp_path / "target/release/built").write_text("a")
    (tmp_path / "copy.new/interrupted").mkdir(parents=True)
    toolchain.copy_target(tmp_path / "target", tmp_path / "copy")
    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["release"]
    assert (tmp_path / "copy/release/built").read_text() == "a"
    assert "flock" not in (ROOT / "Makefile").read_text()
