"""Unit tests of the partition shapes."""

import random

import pytest

from tests.fault_suites.links import SHAPES, Partition, both, partition

NAMES = tuple(f"node-{number}" for number in range(1, 6))


@pytest.mark.parametrize("shape", SHAPES)
def test_every_partition_leaves_a_quorum_connected(shape: str) -> None:
    """For 200 seeds, the partition is deterministic, cuts some links, and leaves a node that can lead."""
    with_leader = 0
    for seed in range(200):
        part = partition(shape, NAMES, "node-3", random.Random(seed))
        assert part == partition(shape, NAMES, "node-3", random.Random(seed))
        assert part.cuts and part.leaders
        with_leader += "node-3" in part.cut_off
    # The leader is often cut off, except in the shapes in which every node can lead.
    assert with_leader == 0 if shape in ("ring", "bridge") else 20 < with_leader < 180


def test_leaders_and_cut_off_nodes_are_computed_from_the_cuts() -> None:
    a, b, c, d, e = NAMES
    halves = Partition("full", NAMES, both((a, b), (c, d, e)))
    assert (halves.leaders, halves.cut_off) == ({c, d, e}, {a, b})
    # Only node c reaches both groups, and either group forms a quorum with it.
    bridge = Partition("bridge", NAMES, both((a, b), (d, e)))
    assert (bridge.leaders, bridge.cut_off) == (set(NAMES), set())
    # Node a can receive but not send, so it counts as cut off.
    mute = Partition("one-way", NAMES, frozenset((a, other) for other in NAMES[1:]))
    assert (mute.leaders, mute.cut_off) == ({b, c, d, e}, {a})
    alone = Partition("full", NAMES, both((a,), NAMES[1:]) | both((b,), NAMES[2:]) | both((c,), NAMES[3:]))
    assert (alone.leaders, alone.cut_off) == (set(), set(NAMES))


def test_a_ring_leaves_each_node_its_two_neighbours() -> None:
    for seed in range(20):
        part = partition("ring", NAMES, "node-1", random.Random(seed))
        assert all(sum(part.linked(one, other) for other in NAMES if other != one) == 2 for one in NAMES)


def test_an_unknown_shape_is_rejected() -> None:
    with pytest.raises(ValueError, match="unknown shape"):
        partition("star", NAMES, "node-1", random.Random(1))
