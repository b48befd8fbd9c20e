"""Describes network partitions: which links are cut, and which nodes must keep working. Uses no processes or clocks.

A cut blocks one direction. Two nodes are *linked* if neither direction between them is cut. A node *can lead* if it is linked to
enough nodes for a quorum. A node is *cut off* if it cannot lead and is not linked to a node that can. A cut-off node must reject
writes.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass

Cut = tuple[str, str]

SHAPES = ("full", "one-way", "bridge", "ring", "flap")


@dataclass(frozen=True)
class Partition:
    """One partition of a cluster."""

    shape: str
    names: tuple[str, ...]
    cuts: frozenset[Cut]

    def linked(self, one: str, other: str) -> bool:
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    @property
    def leaders(self) -> set[str]:
        """Nodes that can lead."""
        quorum = len(self.names) // 2 + 1
        return {one for one in self.names if sum(self.linked(one, other) for other in self.names) >= quorum}

    @property
    def cut_off(self) -> set[str]:
        leaders = self.leaders
        return {one for one in self.names if not any(self.linked(one, leader) for leader in leaders)}

    def text(self) -> str:
        """Lists the cuts in the form `source>target`."""
        return " ".join(f"{source}>{target}" for source, target in sorted(self.cuts))


def both(sources: Sequence[str], targets: Sequence[str]) -> frozenset[Cut]:
    """Returns the cuts that separate two groups of nodes in both directions."""
    return frozenset({(a, b) for a in sources for b in targets} | {(b, a) for a in sources for b in targets})


def partition(shape: str, names: Sequence[str], leader: str, choice: random.Random) -> Partition:
    """Returns a random partition of the given shape. Half of the time it separates the leader from the majority.

    - full: A minority of any size is separated from the majority.
    - one-way: Packets between a minority and the other nodes, or between one pair of nodes, pass in one direction only.
    - bridge: Two groups cannot reach each other, but one node can reach both.
    - ring: Every node can reach only its two neighbours.
    - flap: The same cuts as `full`. The caller applies and heals them repeatedly.

    `names` must have at least three nodes. A ring of three nodes has no cuts.
    """
    others = [name for name in names if name != leader]
    choice.shuffle(others)
    with_leader = choice.random() < 0.5
    size = choice.randint(1, (len(names) - 1) // 2)
    minority = [leader, *others[: size - 1]] if with_leader else others[:size]
    majority = [name for name in names if name not in minority]
    cuts: frozenset[Cut]
    match shape:
        case "full" | "flap":
            cuts = both(minority, majority)
        case "one-way":
            sources, targets = (minority, majority) if choice.random() < 0.5 else (majority, minority)
            if choice.random() < 0.25:
                sources, targets = [leader], [others[0]]
            cuts = frozenset((a, b) for a in sources for b in targets)
        case "bridge":
            # The first node in `order` is the bridge. The leader is either the bridge or in one of the two groups.
            order = [leader, *others] if with_leader else [others[0], leader, *others[1:]]
            side = 1 + (len(names) - 1) // 2
            cuts = both(order[1:side], order[side:])
        case "ring":
            order = list(names)
            choice.shuffle(order)
            near = {(a, b) for a, b in zip(order, order[1:] + order[:1], strict=True)}
            cuts = frozenset((a, b) for a in names for b in names if a != b and (a, b) not in near and (b, a) not in near)
        case _:
            raise ValueError(f"unknown shape {shape!r}, expected one of {', '.join(SHAPES)}")
    return Partition(shape, tuple(names), cuts)
