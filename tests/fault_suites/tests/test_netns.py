"""Tests that a cut between network namespaces blocks exactly the given direction, and that namespaces are cleaned up."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fault_suites.suite import Skip
from tests.support import netns
from tests.support.netns import Namespaces, NetnsCluster

# A UDP server on port 26900 that prints each datagram and replies with "heard".
ECHO = """
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(("", 26900)); print("up", flush=True)
while True:
    data, sender = s.recvfrom(100); print(data.decode(), flush=True); s.sendto(b"heard", sender)
"""
ASK = """
import socket, sys
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.settimeout(float(sys.argv[3])); s.sendto(sys.argv[2].encode(), (sys.argv[1], 26900))
try: print(s.recv(100).decode())
except TimeoutError: print("nothing")
"""  # noqa: E501


@pytest.fixture(scope="module")
def needs_namespaces() -> None:
    try:
        netns.need()
    except Skip as skip:
        pytest.skip(str(skip))


@pytest.fixture(scope="module")
def pair(needs_namespaces: None) -> Iterator[tuple[Namespaces, subprocess.Popen[str]]]:
    with Namespaces(["a", "b"]) as network:
        listener = subprocess.Popen(
            [*network.inside("b"), sys.executable, "-c", ECHO], stdout=subprocess.PIPE, text=True, bufsize=1
        )
        assert listener.stdout is not None
        assert listener.stdout.readline() == "up\n"
        try:
            yield network, listener
        finally:
            listener.kill()
            listener.wait(10)
    listed = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True).stdout
    assert network.switch not in listed and network.namespace("a") not in listed


def ask(command: list[str], address: str, text: str, timeout_s: float) -> str:
    asked = subprocess.run([*command, sys.executable, "-c", ASK, address, text, str(timeout_s)], capture_output=True, text=True)
    return asked.stdout.strip()


def test_a_cut_blocks_only_its_own_direction(pair: tuple[Namespaces, subprocess.Popen[str]]) -> None:
    """A cut from b to a drops only the replies, and a cut in both directions also drops the requests.

    The management link is never cut, and healing restores all traffic.
    """
    network, listener = pair
    assert listener.stdout is not None
    a, b = network.inside("a"), network.address("b")
    assert ask(a, b, "one", 10) == "heard"
    network.cut({("b", "a")})
    assert ask(a, b, "two", 0.3) == "nothing"
    network.cut({("b", "a"), ("a", "b")})
    assert ask(a, b, "three", 0.3) == "nothing"
    assert ask([], network.management("b"), "from the suite", 10) == "heard"
    network.cut(())
    assert ask(a, b, "four", 10) == "heard"
    heard = [listener.stdout.readline().strip() for _ in range(4)]
    assert heard == ["one", "two", "from the suite", "four"]


def test_a_lossy_cut_drops_some_packets(pair: tuple[Namespaces, subprocess.Popen[str]]) -> None:
    """With 50% packet loss, some requests get a reply and some do not."""
    network, _ = pair
    network.cut({("b", "a")}, loss_percent=50)
    answers = [ask(network.inside("a"), network.address("b"), "x", 0.05 if turn else 1.0) for turn in range(24)]
    network.cut(())
    assert {"heard", "nothing"} == set(answers)


def test_a_cluster_without_host_ports_can_be_stopped(needs_namespaces: None, tmp_path: Path) -> None:
    NetnsCluster(tmp_path, nodes=0).stop()
