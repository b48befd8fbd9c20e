"""Finds free loopback ports for test servers."""

from taskquorum.common.process import held_ports as held_ports


def free_ports(count: int, preferred: int | None = None) -> list[int]:
    """Returns free ports without reserving them, unlike `held_ports`. Use it for servers that start immediately."""
    with held_ports(count, preferred, lasting=True) as ports:
        return ports
