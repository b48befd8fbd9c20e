"""Generates documents, and the tasks that edit each of them."""

import random
from dataclasses import asdict, dataclass

from taskquorum import Task

POLICIES = (
    None,
    "wait",
    "priority",
    "timestamp",
    "rollback_retry",
    "reject",
    "negotiate",
    {"prefer": "newest", "loser": "wait"},
    {"prefer": "oldest", "loser": "rollback"},
)
CHECKING_POLICIES = (None, "priority", "timestamp", "rollback_retry", "reject")
"""The policies that do not accept stale data."""
PAUSES = (None, None, None, "error", "error", "sleep", "approval", "child", "slow")
GUARDS = {"protected claim": 7, "claim": 4, "lock": 4, "transaction": 2, "none": 1}
"""The ways in which the tasks of a document exclude each other, with their weights."""


@dataclass(frozen=True)
class Edit:
    """One task. In each round, it reads the document, calls a model and writes."""

    name: str
    reads_with: str
    rounds: int
    before_write: str | None
    fails_in_write: bool
    after_write: str | None
    priority: int
    policy: str | dict | None
    is_idempotent: bool
    delay_s: float

    @property
    def lines(self):
        return [f"{self.name}.{number}" for number in range(self.rounds)]


@dataclass(frozen=True)
class Document:
    seed: int
    guard: str
    is_counter: bool
    is_strict: bool
    edits: tuple[Edit, ...]

    @property
    def key(self):
        return f"document-{self.seed}"

    @property
    def is_always_right(self):
        """Whether the manual promises the completed tasks' updates, whatever their warnings."""
        return self.guard in ("protected claim", "transaction") or (self.guard == "lock" and self.is_strict)

    def task(self, edit):
        return Task(
            "edit-strictly" if self.is_strict else "edit",
            {**asdict(edit), "key": self.key, "guard": self.guard, "is_counter": self.is_counter, "lines": edit.lines},
            writes=[f"state/{self.key}"] if "claim" in self.guard else [],
            protect_claims=self.guard == "protected claim" or None,
            conflict_policy=edit.policy,
            priority=edit.priority,
            idempotent=edit.is_idempotent,
            preemptible=True,
            retry={"max_attempts": 12, "backoff_ms": 150, "max_backoff_ms": 300},
        )


def generate(seed):
    dice = random.Random(seed)
    [guard] = dice.choices(list(GUARDS), list(GUARDS.values()))
    is_counter = guard != "transaction" and dice.random() < 0.4
    edits = tuple(_edit(dice, name, guard, is_counter) for name in "abcd"[: dice.randint(2, 4)])
    return Document(seed, guard, is_counter, dice.random() < 0.7, edits)


def _edit(dice, name, guard, is_counter):
    readers = {"none": ["ctx.read"], "lock": ["ctx.read", "step"], "transaction": ["transaction"]}
    reads_with = dice.choice(readers.get(guard, ["ctx.read", "ctx.read", "step", "step", "checkpoint"]))
    return Edit(
        name=name,
        reads_with=reads_with,
        rounds=1 if reads_with == "checkpoint" else dice.choice([1, 1, 2]),
        before_write=dice.choice(PAUSES),
        fails_in_write=dice.random() < 0.1,
        after_write=dice.choice(PAUSES),
        priority=dice.choice([0, 0, 5, 10]),
        policy=dice.choice(CHECKING_POLICIES if guard == "none" else POLICIES),
        # A task cannot recognise its own edit in a counter.
        is_idempotent=guard == "transaction" or (not is_counter and dice.random() < 0.5),
        delay_s=round(dice.uniform(0, 0.4), 2),
    )
