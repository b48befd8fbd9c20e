"""Tests the machine load that an agent reports."""

import errno
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from taskquorum.agent.worker import machine_load
from taskquorum.common import cgroups
from taskquorum.common.cgroups import Cgroup


def test_network_load_is_the_load_of_the_busiest_direction(monkeypatch: pytest.MonkeyPatch) -> None:
    """Sending 2.5 MB in one second uses a fifth of 100 Mbit/s. Loopback and idle interfaces are ignored."""
    carried = {"lo": (0, 0), "eth0": (0, 0), "eth1": (0, 0)}
    now = [5.0]

    def counters(pernic: bool) -> dict[str, SimpleNamespace]:
        return {name: SimpleNamespace(bytes_recv=got, bytes_sent=sent) for name, (got, sent) in carried.items()}

    monkeypatch.setattr(machine_load.psutil, "net_io_counters", counters)
    monkeypatch.setattr(machine_load.psutil, "net_if_stats", lambda: {"eth0": SimpleNamespace(speed=100)})
    monkeypatch.setattr(machine_load.time, "monotonic", lambda: now[0])
    reader = machine_load.Load()
    carried |= {"lo": (10**9, 10**9), "eth0": (1000, 2_500_000)}
    now[0] += 1.0
    read = reader.read()
    assert read["network"] == 0.2
    assert 0 < read["memory"] <= 1 and 0 <= read["cpu"] <= 1


def test_load_in_a_container_is_relative_to_its_cgroup_limits(tmp_path: Path) -> None:
    """The container uses half of its two CPUs and half of its 1 GiB. Reclaimable file cache does not count as used."""
    files = {
        "cgroup.procs": "1",
        "cpu.max": "200000 100000\n",
        "cpu.stat": "usage_usec 5000000\nuser_usec 1\n",
        "memory.max": str(1 << 30),
        "memory.current": str(768 << 20),
        "memory.stat": f"anon 5\ninactive_file {56 << 20}\nactive_file {200 << 20}\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    group = Cgroup(tmp_path, tmp_path / "own")
    (tmp_path / "cpu.stat").write_text("usage_usec 7000000\n")
    assert (group.cpu(2.0), group.memory()) == (0.5, 0.5)


def test_a_cgroup_without_limits_reports_no_load(tmp_path: Path) -> None:
    (tmp_path / "cpu.max").write_text("max 100000\n")
    (tmp_path / "memory.max").write_text("max\n")
    group = Cgroup(tmp_path, tmp_path / "own")
    assert (group.cpu(1.0), group.memory()) == (None, None)


def write(folder: Path, files: dict[str, object]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{text}\n")


def version_1(folder: Path, files: dict[str, object]) -> Cgroup:
    write(folder, files)
    (folder / "own").write_text("5:memory:/pod/agent\n4:cpu,cpuacct:/pod/agent\n0::/pod/agent\n")
    return Cgroup(folder, folder / "own")


@pytest.mark.parametrize("limited", ["", "pod/"], ids=["container", "host"])
def test_load_under_cgroup_version_1(tmp_path: Path, limited: str) -> None:
    """A container sees only its own cgroup, as the root. On a host, the limit can be on a parent of the agent's cgroup."""
    files = {
        f"cpu/{limited}cpu.cfs_quota_us": 200_000,
        f"cpu/{limited}cpu.cfs_period_us": 100_000,
        f"cpuacct/{limited}cpuacct.usage": 5 * 10**9,
        f"memory/{limited}memory.limit_in_bytes": 1 << 30,
        f"memory/{limited}memory.usage_in_bytes": 768 << 20,
        f"memory/{limited}memory.stat": f"active_file 0\ntotal_inactive_file {56 << 20}\ntotal_active_file {200 << 20}",
    }
    if limited:
        files |= {f"{controller}/pod/agent/cgroup.procs": 1 for controller in ("cpu", "memory")}
        files["memory/pod/agent/memory.stat"] = f"hierarchical_memory_limit {1 << 30}"
    group = version_1(tmp_path, files)
    (tmp_path / f"cpuacct/{limited}cpuacct.usage").write_text(str(7 * 10**9))
    assert (group.cpu(2.0), group.memory()) == (0.5, 0.5)


def test_version_1_without_limits_reports_no_load(tmp_path: Path) -> None:
    files = {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100_000, "memory/memory.limit_in_bytes": 9223372036854771712}
    group = version_1(tmp_path, files)
    assert (group.cpu(1.0), group.memory()) == (None, None)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"memory.max": 2000, "memory.high": 1000, "memory.current": 500}, 0.5),
        (
            {
                "own": "4:memory:/ecs/a",
                "memory/memory.stat": "hierarchical_memory_limit 1000",
                "memory/memory.usage_in_bytes": 500,
            },
            0.5,
        ),
        ({"memory.max": 2 * cgroups.machine_memory_bytes(), "memory.current": 500}, None),
    ],
    ids=["high", "invisible parent", "above the machine"],
)
def test_memory_load_is_relative_to_the_lowest_limit(tmp_path: Path, files: dict[str, object], expected: float | None) -> None:
    write(tmp_path, files)
    assert Cgroup(tmp_path, tmp_path / "own").memory() == expected


@pytest.fixture
def pass_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr(cgroups, "time", clock)
    monkeypatch.setattr(machine_load, "time", clock)

    def advance(seconds: float) -> None:
        clock.now_s += seconds

    return advance


def test_load_follows_a_resize_within_a_few_seconds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pass_time: Callable[[float], None]
) -> None:
    """The container uses half a CPU and 500 bytes throughout."""
    monkeypatch.setattr(machine_load, "CGROUPS", tmp_path)
    write(tmp_path, {"cpu.max": "200000 100000", "cpu.stat": "usage_usec 0", "memory.max": 2000, "memory.current": 500})
    meter = machine_load.Load()
    used_us = 0
    for cpus, elapsed_s, expected in [(1, 1, 0.25), (1, 4, 0.5), (4, 4, 0.125)]:
        used_us += elapsed_s * 500_000
        write(tmp_path, {"cpu.max": f"{cpus * 100_000} 100000", "cpu.stat": f"usage_usec {used_us}", "memory.max": cpus * 1000})
        pass_time(elapsed_s)
        load = meter.read()
        assert (load["cpu"], load["memory"]) == (expected, expected)


def test_a_new_quota_does_not_count_the_time_that_was_used_before_it(tmp_path: Path, pass_time: Callable[[float], None]) -> None:
    group = Cgroup(tmp_path, tmp_path / "own")
    write(tmp_path, {"cpu.max": "100000 100000", "cpu.stat": "usage_usec 900000000"})
    pass_time(4)
    assert group.cpu(4) is None
    write(tmp_path, {"cpu.stat": "usage_usec 900500000"})
    assert group.cpu(1) == 0.5


def test_a_process_without_free_file_descriptors_keeps_its_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pass_time: Callable[[float], None]
) -> None:
    def fail(file: Path) -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    write(tmp_path, {"memory.max": 1000})
    group = Cgroup(tmp_path, tmp_path / "own")
    pass_time(4)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_text", fail)
        assert group.memory_limit_bytes == 1000
