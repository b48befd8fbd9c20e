"""Tests the machine load that an agent reports."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from taskquorum.agent.worker import machine_load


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


def test_load_in_a_container_is_relative_to_its_cgroup_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The container uses half of its two CPUs and half of its 1 GiB. Reclaimable file cache does not count as used."""
    files = {
        "cgroup.procs": "1",
        "cpu.max": "200000 100000\n",
        "cpu.stat": "usage_usec 5000000\nuser_usec 1\n",
        "memory.max": str(1 << 30),
        "memory.current": str(768 << 20),
        "memory.stat": f"anon 5\ninactive_file {256 << 20}\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(machine_load, "CGROUPS", tmp_path)
    group = machine_load.Cgroup()
    (tmp_path / "cpu.stat").write_text("usage_usec 7000000\n")
    assert (group.cpu(2.0), group.memory()) == (0.5, 0.5)


def test_a_cgroup_without_limits_reports_no_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "cpu.max").write_text("max 100000\n")
    (tmp_path / "memory.max").write_text("max\n")
    monkeypatch.setattr(machine_load, "CGROUPS", tmp_path)
    group = machine_load.Cgroup()
    assert (group.cpu(1.0), group.memory()) == (None, None)
