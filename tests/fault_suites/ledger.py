"""Records the writes that were acknowledged to clients, and compares them with the nodes' contents. Does no I/O.

Every write has an idempotency key, which is also stored in the label `op`. The client retries with the same key until the write
is acknowledged. This gives three rules:

- An acknowledged key must be on every node exactly once, with the acknowledged task id.
- A key that got no response may be present once or not at all.
- A key that was never sent must not be present.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tests.fault_suites.suite import Counts, Violation

OP_LABEL = "op"
# Maximum number of keys listed in a violation's message.
NAMED_MAX = 5


@dataclass(frozen=True)
class Ack:
    """An acknowledged write, with the node that responded and the monotonic times of the last request and its response."""

    key: str
    task_id: str
    sent_at: float
    at: float
    node: str


@dataclass
class Ledger:
    """All keys that were sent, and the acknowledgements."""

    sent: set[str] = field(default_factory=set)
    acks: dict[str, Ack] = field(default_factory=dict)
    # (key, first id, second id) for each key that was acknowledged with two different task ids.
    contradictions: list[tuple[str, str, str]] = field(default_factory=list)

    def acknowledge(self, ack: Ack) -> None:
        """Records an acknowledgement. Only the first one for a key is kept, and a different id is noted as a contradiction."""
        first = self.acks.setdefault(ack.key, ack)
        if first.task_id != ack.task_id:
            self.contradictions.append((ack.key, first.task_id, ack.task_id))


@dataclass(frozen=True)
class Findings:
    """The differences between one node's contents and the ledger, as keys grouped by the kind of problem."""

    lost: tuple[str, ...]
    doubled: tuple[str, ...]
    # Keys that are stored under a different task id than the acknowledged one.
    changed: tuple[str, ...]
    # Keys that are stored although no client sent them.
    foreign: tuple[str, ...]

    def __bool__(self) -> bool:
        return bool(self.lost or self.doubled or self.changed or self.foreign)

    def text(self) -> str:
        """Describes each kind of problem with its count and its first few keys."""
        kinds = (("lost", self.lost), ("doubled", self.doubled), ("changed id", self.changed), ("never sent", self.foreign))
        return "; ".join(f"{len(keys)} {kind} ({', '.join(keys[:NAMED_MAX])})" for kind, keys in kinds if keys)


def compare(ledger: Ledger, held: Mapping[str, Sequence[str]]) -> Findings:
    """Compares the acknowledged writes with one node's contents. `held` maps each key to the ids of its tasks."""
    acks = ledger.acks
    return Findings(
        lost=tuple(sorted(key for key in acks if not held.get(key))),
        doubled=tuple(sorted(key for key, ids in held.items() if len(ids) > 1)),
        changed=tuple(sorted(key for key, ids in held.items() if key in acks and acks[key].task_id not in ids)),
        foreign=tuple(sorted(key for key in held if key not in ledger.sent)),
    )


def complaint(ledger: Ledger, held_by: Mapping[str, Mapping[str, Sequence[str]]]) -> str | None:
    """Describes in one line how the nodes differ from the acknowledged writes. Returns None if they do not differ."""
    found = {node: compare(ledger, held) for node, held in held_by.items()}
    problems = [f"{node}: {findings.text()}" for node, findings in found.items() if findings]
    problems += [f"{key} was acknowledged as {first} and as {second}" for key, first, second in ledger.contradictions]
    return f"of {len(ledger.acks)} acknowledged writes: " + "; ".join(problems) if problems else None


def judge(ledger: Ledger, held_by: Mapping[str, Mapping[str, Sequence[str]]]) -> Counts:
    """Returns the counts of a run. Raises `Violation` if the nodes differ from the ledger or from each other."""
    wrong = complaint(ledger, held_by)
    if wrong is not None:
        raise Violation(wrong)
    if len({tuple(sorted((key, *ids) for key, ids in held.items())) for held in held_by.values()}) > 1:
        raise Violation("the nodes hold different writes at the same index")
    return {"acknowledged": len(ledger.acks), "unknown": len(ledger.sent) - len(ledger.acks), "lost": 0, "doubled": 0}
