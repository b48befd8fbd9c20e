"""Free ports on loopback for servers of tests."""

from taskquorum.common.process import held_ports as held_ports


def free_ports(count: int, preferred: int | None = None) -> list[int]:
    """As `held_ports`, but others may be given them at once: for servers that come up right away."""
    with held_ports(count, preferred) as ports:
        return ports
