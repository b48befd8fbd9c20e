"""Schemas for conflicts: the rules and resource patterns in a submit, and the conflict records in responses.

The state machine resolves conflicts. This module does only the validation that needs no state.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import KEY_BYTES_MAX, READS_MAX
from taskquorum.errors import InvalidError
from taskquorum_server._native import CLAIMS_MAX, RESOURCE_BYTES_MAX
from taskquorum_server.http.field_types import PreviewMark

CONFLICT_KINDS: Final = ("resource", "dependency", "timing", "state")
LOSERS: Final = ("wait", "cancel", "rollback")

PolicyName = Literal["priority", "timestamp", "wait", "reject", "rollback_retry", "negotiate"]
Pattern = Annotated[str, Meta(min_length=1, max_length=RESOURCE_BYTES_MAX)]
Patterns = Annotated[list[Pattern], Meta(max_length=CLAIMS_MAX)]
ReadRevisions = Annotated[
    dict[Annotated[str, Meta(min_length=1, max_length=KEY_BYTES_MAX)], Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]],
    Meta(
        max_length=READS_MAX,
        description="The keys that the result depends on, each with the revision that was read, or 0 for a missing key.",
    ),
]


class ConflictRule(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A conflict policy. Either `rule` (such as `priority` or `timestamp`) or `prefer` picks the winner, and `loser` sets what
    happens to the other task.
    """

    rule: PolicyName | UnsetType = UNSET
    prefer: Literal["oldest", "newest"] | UnsetType = UNSET
    loser: Literal["wait", "cancel", "rollback"] | UnsetType = UNSET

    def __post_init__(self) -> None:
        if (self.rule is UNSET) == (self.prefer is UNSET):
            raise ValueError("a conflict policy must have exactly one of `rule` and `prefer`")
        if self.loser is not UNSET and self.rule not in (UNSET, "priority", "timestamp"):
            raise ValueError(
                f"`loser` cannot be used with the rule {self.rule}. Remove it, or use `prefer` or the rule priority or timestamp"
            )


ConflictPolicy = PolicyName | ConflictRule


def check_patterns(patterns: Sequence[str], at: str) -> Sequence[str]:
    """Validates resource patterns. Raises InvalidError for a pattern that is too long or starts with a wildcard."""
    for position, pattern in enumerate(patterns):
        if pattern.startswith("*"):
            detail = f"the pattern {pattern[:100]!r} would match every kind of resource. Start it with a name, as in doc:*"
            raise InvalidError(detail, field=f"{at}/{position}")
        if len(pattern.encode()) > RESOURCE_BYTES_MAX:
            raise InvalidError(
                f"a resource pattern must have at most {RESOURCE_BYTES_MAX} bytes, got {len(pattern.encode())}",
                field=f"{at}/{position}",
            )
    return patterns


class ResolveBody(Struct, forbid_unknown_fields=True):
    """`winner` is the id of the task that continues. `loser` sets what happens to the other tasks."""

    winner: Annotated[str, Meta(min_length=36, max_length=36)]
    loser: Literal["wait", "cancel", "rollback"] = "wait"
    preview: PreviewMark | None = None


# ---- responses ----


class Party(Struct):
    """A party to a conflict: either an attempt of a task, or another actor identified by `name`."""

    task_id: str | None
    epoch: int
    name: str | None
    task_name: str | UnsetType | None = UNSET
    task_type: str | UnsetType = UNSET


class ClaimingTask(Struct):
    task_id: str
    task_name: str | None
    task_type: str
    status: str


class Claim(ClaimingTask):
    """A task that `holds` its `reads` and `writes`, or waits for them. `holder` is the task at the head of its queue."""

    reads: list[str]
    writes: list[str]
    holds: bool
    holder: ClaimingTask | None


class Conflict(Struct):
    """A conflict record. `winner` is a task id or a party's name. While `open` is true, a party is waiting and an operator can
    resolve it.
    """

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
    holder: ClaimingTask | UnsetType | None = UNSET
    """While the conflict is open, the task that holds the resource now. The `winner` may only have been ahead in the queue."""


class ConflictList(Struct):
    items: list[Conflict]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
