"""Ports that a supervisor holds for servers that may be down."""

import socket

import pytest

from taskquorum.common.process import held_ports


def test_a_held_port_is_for_who_names_it() -> None:
    """Scenario: nobody listens → a plain bind is refused → one with SO_REUSEADDR listens → the block ends: the port is free."""
    with held_ports(1) as (port,):
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", port))
        with socket.socket() as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(("127.0.0.1", port))
            server.listen()
    with socket.socket() as other:
        other.bind(("127.0.0.1", port))
