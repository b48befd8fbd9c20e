"""`taskquorum dev` with a directory that is kept: its cluster must find itself again."""

import socket
from pathlib import Path

import pytest

from taskquorum.errors import ConfigError
from taskquorum_server.tools.dev_cluster import Fleet
from testkit.ports import held_ports


def raft_ports(fleet: Fleet) -> list[str]:
    return [child.command[child.command.index("--raft") + 1] for child in fleet.nodes.values()]


async def test_members_keep_the_ports_by_which_they_know_each_other(tmp_path: Path) -> None:
    """Started, ended and started again → the same Raft addresses. With another number of nodes, or while somebody else has one of
    the ports, it is refused: no leader would ever be found."""
    first = Fleet(tmp_path, nodes=3)
    addresses = raft_ports(first)
    await first.stop()
    port = int(addresses[1].rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)), pytest.raises(ConfigError, match="ports that others use now"):
        Fleet(tmp_path, nodes=3)
    again = Fleet(tmp_path, nodes=3)
    assert raft_ports(again) == addresses
    await again.stop()
    with pytest.raises(ConfigError, match=r"--nodes: .* holds a cluster of 3"):
        Fleet(tmp_path, nodes=1)


async def test_a_directory_of_an_earlier_release_tells_its_ports_by_its_logs(tmp_path: Path) -> None:
    """It was begun with two nodes, then opened with other ports, by which they never found each other. Without the logs it is
    refused."""
    with held_ports(2) as ports:
        pass
    (tmp_path / "logs").mkdir()
    for number, port in enumerate(ports, 1):
        (tmp_path / f"node-{number}").mkdir()
        log = f"taskquorum node-{number} ready http=127.0.0.1:8080 raft=127.0.0.1:{port}\nnode-{number} is not ready: no leader\n"
        (tmp_path / "logs" / f"node-{number}.log").write_text(log)
    with pytest.raises(ConfigError, match=r"--nodes: .* holds a cluster of 2"):
        Fleet(tmp_path, nodes=3)
    fleet = Fleet(tmp_path, nodes=2)
    assert raft_ports(fleet) == [f"127.0.0.1:{port}" for port in ports]
    await fleet.stop()
    (tmp_path / "logs" / "node-2.log").unlink()
    await Fleet(tmp_path, nodes=2).stop()  # They are kept from now on.
    (tmp_path / "raft-ports.json").unlink()
    with pytest.raises(ConfigError, match="ports which are lost"):
        Fleet(tmp_path, nodes=2)


@pytest.mark.parametrize(("arguments", "files"), [([], 24), (["."], 600), ([".", "--files", "9"], 9)])
def test_only_the_demo_without_a_folder_is_short(arguments: list[str], files: int, monkeypatch: pytest.MonkeyPatch) -> None:
    from taskquorum.cli.application import app

    asked: list[int] = []
    monkeypatch.setattr("taskquorum_server.tools.demo.run_demo", lambda options: asked.append(options.files) or 0)
    app(["demo", *arguments], standalone_mode=False)
    assert asked == [files]
