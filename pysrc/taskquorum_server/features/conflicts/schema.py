"""Conflicts as the API shows them: rules and patterns that a submit carries, and records that are read.

The machine settles conflicts; here is checked only what needs no state.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import KEY_BYTES_MAX, READS_MAX
from taskquorum.errors import InvalidError
from taskquorum_server._native import CLAIMS_MAX, RESOURCE_BYTES_MAX

CONFLICT_KINDS: Final = ("resource", "dependency", "timing", "state")

PolicyName = Literal["priority", "timestamp", "wait", "reject", "rollback_retry", "negotiate"]
Pattern = Annotated[str, Meta(min_length=1, max_length=RESOURCE_BYTES_MAX)]
Patterns = Annotated[list[Pattern], Meta(max_length=CLAIMS_MAX)]
ReadRevisions = Annotated[
    dict[Annotated[str, Meta(min_length=1, max_length=KEY_BYTES_MAX)], Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]],
    Meta(max_length=READS_MAX, description="Keys that the result rests on, with the revision at which each was read; 0: none."),
]


class ConflictRule(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`rule` (`priority` or `timestamp`) or `prefer` says who wins, `loser` what becomes of the other."""

    rule: PolicyName | UnsetType = UNSET
    prefer: Literal["oldest", "newest"] | UnsetType = UNSET
    loser: Literal["wait", "cancel", "rollback"] | UnsetType = UNSET

    def __post_init__(self) -> None:
        if (self.rule is UNSET) == (self.prefer is UNSET):
            raise ValueError("either `rule` or `prefer` says who wins")
        if self.loser is not UNSET and self.rule not in (UNSET, "priority", "timestamp"):
            raise ValueError("`loser` goes with `prefer`, or with the rule priority or timestamp")


ConflictPolicy = PolicyName | ConflictRule


def check_patterns(patterns: Sequence[str], at: str) -> Sequence[str]:
    """Raises InvalidError, with the field, for a pattern that could stand for resources of every kind."""
    for position, pattern in enumerate(patterns):
        if pattern.startswith("*"):
            detail = f"{pattern[:100]!r} would stand for resources of every kind: begin with a name, as in doc:*"
            raise InvalidError(detail, field=f"{at}/{position}")
        if len(pattern.encode()) > RESOURCE_BYTES_MAX:
            raise InvalidError(f"at most {RESOURCE_BYTES_MAX} bytes", field=f"{at}/{position}")
    return patterns


class ResolveBody(Struct, forbid_unknown_fields=True):
    """`winner` is the party that goes on, `loser` what becomes of the others."""

    winner: Annotated[str, Meta(min_length=36, max_length=36)]
    loser: Literal["wait", "cancel", "rollback"] = "wait"


# ---- answers -------------------------------------------------------------------------------------


class Party(Struct):
    """A task's attempt with the agent that had it, or somebody else by name."""

    task_id: str | None
    epoch: int
    name: str | None


class Conflict(Struct):
    """`winner` is a task's id, or a party's name. An `open` one still waits; an operator may decide it."""

    id: str
    kind: Literal["resource", "dependency", "timing", "state"]
    subject: str
    parties: list[Party]
    expected: str
    found: str
    policy: ConflictPolicy | None
    winner: str | None
    why: str
    undone: list[str]
    open: bool
    resolved: bool
    at: datetime
    revision: int


class ConflictList(Struct):
    items: list[Conflict]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
