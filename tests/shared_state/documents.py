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
ACCEPTING_POLICIES = ("wait", {"prefer": "newest", "loser": "wait"})
"""The policies that accept stale data."""
CHECKING_POLICIES = tuple(policy for policy in POLICIES if policy not in ACCEPTING_POLICIES)
PAUSES = (None, None, None, "error", "error", "sleep", "approval", "child", "slow")
GUARDS = {"claim": 7, "protected claim": 1, "unprotected claim": 2, "lock": 4, "transaction": 2, "none": 4}
"""The ways in which the tasks of a document exclude each other, with their weights."""
PROTECT_CLAIMS = {"protected claim": True, "unprotected claim": False}
"""The guards that set `protect_claims`. The others keep its default."""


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
    def accepts_lost_updates(self):
        """Whether a task may overwrite another's update without any warning."""
        return self.guard == "none" and any(edit.policy in ACCEPTING_POLICIES for edit in self.edits)

    @property
    def is_always_right(self):
        """Whether the manual promises the completed tasks' updates, whatever their warnings."""
        has_lenient_lock = self.guard == "lock" and not self.is_strict
        return not (self.guard == "unprotected claim" or has_lenient_lock or self.accepts_lost_updates)

    def task(self, edit):
        return Task(
            "edit" if self.is_strict else "edit-leniently",
            {**asdict(edit), "key": self.key, "guard": self.guard, "is_counter": self.is_counter, "lines": edit.lines},
            writes=[f"state/{self.key}"] if "claim" in self.guard else [],
            protect_claims=PROTECT_CLAIMS.get(self.guard),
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
    # Most documents without a guard avoid the policies that would excuse a lost update.
    policies = CHECKING_POLICIES if guard == "none" and dice.random() < 0.8 else POLICIES
    edits = tuple(_edit(dice, name, guard, is_counter, policies) for name in "abcd"[: dice.randint(2, 4)])
    return Document(seed, guard, is_counter, dice.random() < 0.7, edits)


def _edit(dice, name, guard, is_counter, policies):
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
        policy=dice.choice(policies),
        # A task cannot recognise its own edit in a counter.
        is_idempotent=guard == "transaction" or (not is_counter and dice.random() < 0.5),
        delay_s=round(dice.uniform(0, 0.4), 2),
    )
