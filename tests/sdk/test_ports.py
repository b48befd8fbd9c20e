"""Tests the ports that a supervisor reserves for servers while they are down."""

import socket

import pytest

from taskquorum.common.process import held_ports


def test_a_held_port_can_only_be_bound_with_so_reuseaddr() -> None:
    """A plain bind fails while the port is held, and succeeds once the block has ended."""
    with held_ports(1) as (port,):
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", port))
        with socket.socket() as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(("127.0.0.1", port))
            server.listen()
    with socket.socket() as other:
        other.bind(("127.0.0.1", port))
